/*
 * Creates files, directories and links in a build's root, never following the image's symlinks; part of mesh-sandbox.c
 * and of ../vm/mesh-init.c.
 */

/* Owner of the files created in the root: the build's user in an image, otherwise -1 (unchanged). */
static uid_t root_uid = (uid_t)-1;
static gid_t root_gid = (gid_t)-1;

/* The directory that open_parent() opened last. */
static int last_fd = -1;

/*
 * Opens the parent of `path` under `root`, creating it without following symlinks, and sets `*name` to the last
 * segment. Caches the descriptor, because sorted inputs mostly share a parent.
 */
static int open_parent(int root, const char *path, const char **name)
{
	static char last[PATH_BYTES_MAX];
	size_t length = (size_t)(strrchr(path, '/') - path);
	*name = path + length + 1;
	if (last_fd >= 0 && strlen(last) == length && memcmp(last, path, length) == 0) return last_fd;
	int at = fcntl(root, F_DUPFD_CLOEXEC, 10);
	check(at, "duplicate a descriptor");
	memcpy(last, path, length);
	last[length] = 0;
	char walk[PATH_BYTES_MAX], *rest;
	strcpy(walk, last);
	for (char *segment = strtok_r(walk, "/", &rest); segment != NULL; segment = strtok_r(NULL, "/", &rest)) {
		if (mkdirat(at, segment, 0755) == 0)
			check(fchownat(at, segment, root_uid, root_gid, AT_SYMLINK_NOFOLLOW), "chown the directory of %s", path);
		else if (errno != EEXIST) fail_errno("make the directory of %s", path);
		int next = openat(at, segment, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
		check(next, "open the directory of %s", path);
		close(at);
		at = next;
	}
	if (last_fd >= 0) close(last_fd);
	return last_fd = at;
}

/* Returns 1 if the existing entry can serve as `type`. Otherwise removes it, if any, and returns 0. */
static int make_room(int parent, const char *name, const char *path, mode_t type)
{
	struct stat stat;
	if (fstatat(parent, name, &stat, AT_SYMLINK_NOFOLLOW) < 0) {
		if (errno != ENOENT) fail_errno("stat %s", path);
		return 0;
	}
	if ((stat.st_mode & S_IFMT) == type) return 1;
	if (type != S_IFDIR && S_ISREG(stat.st_mode)) return 1;
	if (S_ISDIR(stat.st_mode)) fail("the image has a directory at %s, where something else is needed", path);
	check(unlinkat(parent, name, 0), "make room at %s", path);
	return 0;
}

/* Creates a mount point, and returns its parent directory as open_parent() does. */
static int make_mount_point(int root, const char *path, mode_t type, const char **name)
{
	int parent = open_parent(root, path, name);
	if (make_room(parent, *name, path, type)) return parent;
	if (type == S_IFDIR) {
		if (mkdirat(parent, *name, 0755) < 0 && errno != EEXIST) fail_errno("mkdir %s", path);
	} else {
		int fd = openat(parent, *name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0444);
		if (fd < 0 && errno != EEXIST) fail_errno("make %s", path);
		if (fd >= 0) close(fd);
	}
	return parent;
}

/* Copies a host file into the root. Unlike a bind mount, the copy can be replaced or removed. */
static void copy_file(int root, const char *host, const char *path, int is_default)
{
	const char *name;
	int parent = open_parent(root, path, &name);
	if (!is_default && make_room(parent, name, path, S_IFLNK))
		check(unlinkat(parent, name, 0), "make room at %s", path);
	int to = openat(parent, name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0644);
	if (to < 0 && errno == EEXIST && is_default) return;
	check(to, "make %s", path);
	int from = open(host, O_RDONLY | O_CLOEXEC);
	check(from, "open %s", host);
	char bytes[16 * 1024];
	ssize_t count;
	while ((count = read(from, bytes, sizeof bytes)) > 0)
		if (write(to, bytes, (size_t)count) != count) fail_errno("write %s", path);
	check(count, "read %s", host);
	check(fchown(to, root_uid, root_gid), "chown %s", path);
	close(from);
	close(to);
}

struct place {
	const char *kind, *host, *path;
};

/* Reads the next mount of the specification from offset `*at`. Returns 0 at the end, or where a shared root ends. */
static int next_place(const struct spec *spec, size_t *at, struct place *place)
{
	for (;;) {
		place->kind = next_string(spec, at);
		if (!strcmp(place->kind, "end") || *at == spec->shared_size) return 0;
		if (is_flag(place->kind)) continue;
		place->host = next_string(spec, at);
		if (!is_mount(place->kind)) continue;
		place->path = next_string(spec, at);
		return 1;
	}
}

static void place_links(const struct spec *spec, size_t at, int root)
{
	for (struct place it; next_place(spec, &at, &it);) {
		if (strcmp(it.kind, "link")) continue;
		const char *name;
		int parent = open_parent(root, it.path, &name);
		if (make_room(parent, name, it.path, S_IFLNK)) check(unlinkat(parent, name, 0), "make room at %s", it.path);
		check(symlinkat(it.host, parent, name), "link %s", it.path);
	}
}

static void make_owned(const char *path, mode_t mode)
{
	check(mkdir(path, mode), "mkdir %s", path);
	check(chown(path, root_uid, root_gid), "chown %s", path);
}

/* Makes `/dev`, `/proc` or a directory below them, which an image may already have. */
static void make_directory(const char *path, mode_t mode)
{
	if (mkdir(path, mode) < 0 && errno != EEXIST) fail_errno("make /%s", path);
}

static int open_root(void)
{
	int root = open(".", O_PATH | O_DIRECTORY | O_CLOEXEC);
	check(root, "open the new root");
	return root;
}

/* Closes all descriptors of the root, which would give access to the namespace in which they were opened. */
static void close_root(int root)
{
	close(root);
	if (last_fd >= 0) close(last_fd);
	last_fd = -1;
}
