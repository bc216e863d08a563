/* Makes the files, directories and links in the root of a build, and follows no link of an image; part of mesh-sandbox.c and of ../vm/mesh-init.c. */

/* The owner of what is made in the root; in an image that is the build. Without one, whoever makes it. */
static uid_t root_uid = (uid_t)-1;
static gid_t root_gid = (gid_t)-1;

/* What open_parent() has opened last. */
static int last_fd = -1;

/*
 * Opens the directory that holds `path` below `root`, making what is missing; `*name` becomes the last
 * segment. Follows no link. Keeps the last one open: sorted inputs mostly share theirs.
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
		if (mkdirat(at, segment, 0755) == 0) check(fchownat(at, segment, root_uid, root_gid, AT_SYMLINK_NOFOLLOW), "chown the directory of %s", path);
		else if (errno != EEXIST) fail_errno("make the directory of %s", path);
		int next = openat(at, segment, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
		check(next, "open the directory of %s", path);
		close(at);
		at = next;
	}
	if (last_fd >= 0) close(last_fd);
	return last_fd = at;
}

/* A layer may have anything where something is to be mounted: what is of another kind makes room. */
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

/* Returns the directory that holds it, as open_parent() does. */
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

/* No mount: a file that is mounted upon can be neither replaced nor removed. */
static void copy_file(int root, const char *host, const char *path, int is_default)
{
	const char *name;
	int parent = open_parent(root, path, &name);
	if (!is_default && make_room(parent, name, path, S_IFLNK)) check(unlinkat(parent, name, 0), "make room at %s", path);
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

struct place { const char *kind, *host, *path; };

/* Reads the next place of the words from byte `*at` on. Returns 0 at `shared` where that counts, and at the end. */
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

/* No descriptor of it stays open: one would lead into the namespace in which it was opened. */
static void close_root(int root)
{
	close(root);
	if (last_fd >= 0) close(last_fd);
	last_fd = -1;
}
