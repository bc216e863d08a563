/* Resolves the paths that a test names, and remembers what it has done with each; part of mesh-test.c. */

#define BUCKETS 65536
#define PATHS_MAX 200000
#define LINKS_MAX 40

/*
 * These flags say what a test has done with a path. USE_LETTERS has the trace's letter for all but the last.
 */
enum use {
	FOUND = 1,
	MISSED = 2,
	WRITTEN = 4,
	LISTED = 8,
	STARTED = 16,
	WANTED = 32,
	/* The test's first use of the path has created or truncated the file. */
	OVERWRITTEN = 64,
	/* The test relies on a permission that the other flags do not imply. */
	READABLE = 128,
	WRITABLE = 256,
	/* It was told that the file has no extended attributes. */
	PLAIN = 512,
	/* The client's machine seems to have this entry, at which a lookup has failed. */
	UNSENT = 1024,
	/* A file was moved or linked between this directory and another, which fails across mounts. */
	MOVED = 2048,
	FRESH = 4096
};
#define USE_LETTERS "+-wdxsorpaum"

/* A job that has missed a file of the client goes on for this time, and may find more that it lacks. */
#define UNSENT_GRACE_MS 1000
/* Later, the loss of the test's work outweighs the mere suspicion that it has missed a file in an unsent directory. */
#define SUSPICION_MS 5000

/* FRESH marks a directory that the test has made. What happens inside depends on no input, and is not recorded. */
struct record {
	struct record *in_bucket, *next;
	int uses;
	char path[];
};

static struct record *buckets[BUCKETS], *records;
static int has_read_own_status;

/* The sorted hashes of the paths in the system directories that the job has only in part. */
static struct {
	const uint32_t *hashes;
	size_t count;
	long start_ms, end_ms;
} unsent;

/* FNV-1a, as in system-files.ts. */
static uint32_t hash_of(const char *path, size_t size)
{
	uint32_t hash = 2166136261u;
	for (size_t at = 0; at < size; at++) hash = (hash ^ (unsigned char)path[at]) * 16777619u;
	return hash;
}

static struct record **slot_of(const char *path, size_t size)
{
	struct record **slot = &buckets[hash_of(path, size) % BUCKETS];
	while (*slot != NULL && (strncmp((*slot)->path, path, size) || (*slot)->path[size] != 0))
		slot = &(*slot)->in_bucket;
	return slot;
}

static int uses_of(const char *path)
{
	const struct record *record = *slot_of(path, strlen(path));
	return record == NULL ? 0 : record->uses;
}

static int is_in_fresh_directory(const char *path)
{
	for (const char *slash = path; *slash != 0 && (slash = strchr(slash + 1, '/')) != NULL;) {
		const struct record *record = *slot_of(path, (size_t)(slash - path));
		if (record != NULL && (record->uses & FRESH)) return 1;
	}
	return 0;
}

static int is_below(const char *path, const char *directory)
{
	size_t size = strlen(directory);
	return !strncmp(path, directory, size) && (path[size] == '/' || path[size] == 0);
}

static int is_below_any(const char *path, const char *const *directories)
{
	for (; *directories != NULL; directories++)
		if (is_below(path, *directories)) return 1;
	return 0;
}

/* Returns whether a path is the kernel's. Those that describe the worker's hardware and kernel are allowed. */
static int is_of_kernel(const char *path)
{
	static const char *const devices[] = {"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom",
		"/dev/tty", "/dev/fd", "/dev/stdin", "/dev/stdout", "/dev/stderr", "/dev/shm", "/sys/devices/system",
		"/sys/kernel/mm", "/sys/fs/cgroup", "/sys/fs/selinux", NULL};
	if (is_below(path, "/proc")) {
		const char *name = strrchr(path, '/');
		if (strstr(path, "/net/") != NULL) doubt("network", "");
		if (is_below(path, "/proc/sysvipc") || !strcmp(path, "/proc/locks")) doubt("other", "");
		has_read_own_status |= !strcmp(name, "/status");
		return 1;
	}
	if (!is_below(path, "/dev") && !is_below(path, "/sys")) return 0;
	if (!strcmp(path, "/dev") || is_below_any(path, devices)) return strncmp(path, "/dev/shm/", 9) != 0;
	/* The client checks whether it lacks the device too. */
	if (faccessat(AT_FDCWD, path, F_OK, AT_SYMLINK_NOFOLLOW) == 0) doubt("device", path);
	return 0;
}

static void note(const char *path, int uses)
{
	static long count;
	if (is_of_kernel(path) || is_in_fresh_directory(path)) return;
	size_t size = strlen(path);
	struct record **slot = slot_of(path, size);
	if (*slot == NULL) {
		if (++count > PATHS_MAX) doubt("size", "");
		if (strchr(path, '\n') != NULL) doubt("name", "");
		*slot = allocate(sizeof **slot + size + 1);
		memcpy((*slot)->path, path, size);
		(*slot)->next = records;
		records = *slot;
	}
	(*slot)->uses |= uses;
}

static void load_unsent(void)
{
	struct stat status;
	unsent.hashes = (const void *)map_file(OWN "/unsent", &status);
	if (unsent.hashes != NULL) unsent.count = (size_t)status.st_size / sizeof *unsent.hashes;
	unsent.start_ms = now_ms();
}

static int compare_hashes(const void *a, const void *b)
{
	return (*(const uint32_t *)a > *(const uint32_t *)b) - (*(const uint32_t *)a < *(const uint32_t *)b);
}

/* A test that waits for a helper which could not start would otherwise wait until its timeout. */
static void note_if_unsent(const char *path, int is_last_name)
{
	uint32_t hash = hash_of(path, strlen(path));
	if (unsent.count == 0 || bsearch(&hash, unsent.hashes, unsent.count, sizeof hash, compare_hashes) == NULL) return;
	if (!is_last_name && now_ms() - unsent.start_ms > SUSPICION_MS) return;
	note(path, UNSENT);
	if (unsent.end_ms == 0) unsent.end_ms = now_ms() + UNSENT_GRACE_MS;
}

static void check_unsent(void)
{
	if (unsent.end_ms > 0 && now_ms() > unsent.end_ms) doubt("unsent", "");
}

/* What a path leads to. `path` is real and absolute, and empty for the root. */
struct place {
	/* NO_FILE is a pipe or a socket. After NO_PARENT, the rest of the path is as the test has spelled it. */
	enum { EXISTS, ABSENT, NO_PARENT, NO_FILE } kind;
	struct stat status;
	char path[2 * PATH_MAX];
};

static void drop_last_name(char *path)
{
	char *slash = strrchr(path, '/');
	if (slash != NULL) *slash = 0;
}

static const char *or_root(const char *path)
{
	return *path == 0 ? "/" : path;
}

/* Walks from `place->path` as the kernel would for the process, and notes the links and directories on the way. */
static void walk(pid_t pid, struct place *place, const char *given, int follows)
{
	char rest[2 * PATH_MAX], target[PATH_MAX], *path = place->path;
	int links = 0;
	snprintf(rest, sizeof rest, "%s", given);
	if (*rest == '/') *path = 0;
	place->kind = NO_FILE;
	for (char *name = rest + strspn(rest, "/"); *name != 0; name += strspn(name, "/")) {
		size_t size = strcspn(name, "/"), length = strlen(path);
		char *after = name + size;
		if (length + strlen(name) + 2 > sizeof place->path) doubt("name", "");
		if (size == 2 && !strncmp(name, "..", 2)) {
			note(path, FOUND);
			drop_last_name(path);
		} else if (size > 1 || *name != '.') sprintf(path + length, "/%.*s", (int)size, name);
		if (!strcmp(path, "/proc/self") || !strcmp(path, "/proc/thread-self")) sprintf(path, "/proc/%d", pid);
		/* The rest of the path may lead out of /proc again. */
		if (is_below(path, "/proc") && path[5] == '/' && strspn(path + 6, "0123456789") == strlen(path + 6))
			require_own_process(atoi(path + 6));
		if (lstat(or_root(path), &place->status) < 0) {
			if (errno == ENAMETOOLONG) doubt("name", "");
			if (errno == EACCES && spec.uid == 0) doubt("denied", path);
			if (errno != ENOENT && errno != ENOTDIR) return;
			place->kind = after[strspn(after, "/")] == 0 ? ABSENT : NO_PARENT;
			note_if_unsent(path, place->kind == ABSENT);
			if (place->kind == NO_PARENT) strcat(path, after);
			return;
		}
		name = after;
		if (!S_ISLNK(place->status.st_mode) || (*after == 0 && !follows)) continue;
		ssize_t target_size = readlink(path, target, sizeof target - 1);
		if (target_size < 0 || ++links > LINKS_MAX) return;
		target[target_size] = 0;
		if (is_below(path, "/proc") && (*target != '/' || strstr(target, " (deleted)") != NULL)) return;
		note(path, FOUND);
		if ((size_t)target_size + strlen(after) + 1 > sizeof rest) doubt("name", "");
		memmove(rest + target_size, after, strlen(after) + 1);
		name = memcpy(rest, target, (size_t)target_size);
		if (*rest == '/') *path = 0;
		else drop_last_name(path);
	}
	if (lstat(or_root(path), &place->status) == 0) place->kind = EXISTS;
}

/* Resolves the arguments of a call such as `openat`. An empty path means the descriptor itself. */
static void resolve(pid_t pid, int directory, const char *given, int follows, struct place *place)
{
	char link[64];
	ssize_t size = 0;
	if (*given != '/') {
		if (directory == AT_FDCWD) snprintf(link, sizeof link, "/proc/%d/cwd", pid);
		else snprintf(link, sizeof link, "/proc/%d/fd/%d", pid, directory);
		size = readlink(link, place->path, PATH_MAX);
		if (size < 0 && errno != ENOENT && errno != ESRCH) doubt(errno == ENAMETOOLONG ? "name" : "unobservable", "");
		place->kind = NO_FILE;
		if (size <= 0 || *place->path != '/') return;
	}
	place->path[size == 1 ? 0 : size] = 0;
	walk(pid, place, given, follows);
}
