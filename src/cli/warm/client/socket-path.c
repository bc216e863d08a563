/*
 * Chooses the path of the server's socket; part of mesh-client.c.
 *
 * Client and server must have the same user and per-process state: program, namespaces, root directory, groups, umask
 * and some environment variables. The socket's name is a hash of that state.
 */

#define GROUPS_MAX 64
#define USUAL_STACK_BYTES (8 << 20)

static char place[108 - 16]; /* socket path, leaving space for a suffix */
static uint64_t hash = 14695981039346656037u;

static void mix(const void *bytes, size_t size)
{
	for (size_t i = 0; i < size; i++) hash = (hash ^ ((const unsigned char *)bytes)[i]) * 1099511628211u;
}

static void mix_file(const char *path)
{
	struct stat file = {0};
	if (stat(path, &file) < 0) run_here();
	const uint64_t facts[] = {file.st_dev, file.st_ino, (uint64_t)file.st_size, (uint64_t)file.st_mtim.tv_sec,
		(uint64_t)file.st_mtim.tv_nsec};
	mix(facts, sizeof facts);
}

/*
 * Returns whether a variable affects the whole process and so selects the server. Others are passed per command,
 * including PATH and the locale, which builds often change. FAKE and PSEUDO_ configure preloaded libraries such as
 * fakeroot.
 */
static int is_of_process(const char *variable)
{
	static const char *const beginnings[] = {
		"FAKE", "HOME=", "LD_", "NODE_", "OPENSSL_", "PSEUDO_", "SSL_", "TMPDIR=", "TZ=", "UV_"};
	/* cargo sets this for each target directory and build script. Compilers get the value of their own command. */
	if ((compiler != NULL || is_build) && !strncmp(variable, "LD_LIBRARY_PATH=", strlen("LD_LIBRARY_PATH="))) return 0;
	for (size_t i = 0; i < sizeof beginnings / sizeof *beginnings; i++)
		if (!strncmp(variable, beginnings[i], strlen(beginnings[i]))) return 1;
	const char *end = strchr(variable, '=');
	return end != NULL && end - variable > 6 && !strncasecmp(end - 6, "_proxy", 6);
}

/* Hashes a file's text. Used for the cgroup, so that killing one cgroup does not kill commands from another. */
static void mix_text(const char *path)
{
	char text[4096];
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t size = fd < 0 ? 0 : read(fd, text, sizeof text);
	if (size > 0) mix(text, (size_t)size);
	if (fd >= 0) close(fd);
}

static void find_place(void)
{
	char directory[64];
	const char *runtime = getenv("XDG_RUNTIME_DIR");
	struct stat own;
	/* After `su`, XDG_RUNTIME_DIR may belong to another user. */
	int is_own = runtime != NULL && runtime[0] == '/' && strlen(runtime) < sizeof directory - 8 &&
		stat(runtime, &own) == 0 && own.st_uid == geteuid();
	if (is_own) snprintf(directory, sizeof directory, "%s/mesh", runtime);
	else snprintf(directory, sizeof directory, "/tmp/mesh-%u", geteuid());
	if (mkdir(directory, 0700) < 0 && errno != EEXIST) run_here();
	/* The directory must be owned by this user and inaccessible to others. */
	if (lstat(directory, &own) < 0 || !S_ISDIR(own.st_mode) || own.st_uid != geteuid() || (own.st_mode & 077) != 0)
		run_here();

	mix_file(node[1]);
	struct stat root = {0};
	if (stat("/", &root) < 0) run_here();
	gid_t groups[GROUPS_MAX];
	int count = getgroups(GROUPS_MAX, groups);
	mode_t mask = umask(0);
	umask(mask);
	const uint64_t facts[] = {
		root.st_dev, root.st_ino, mask, getuid(), getgid(), getegid(), (uint64_t)getpriority(PRIO_PROCESS, 0)};
	mix(facts, sizeof facts);
	for (int resource = 0; resource < RLIMIT_NLIMITS; resource++) {
		struct rlimit limit = {0};
		if (getrlimit(resource, &limit) < 0) continue;
		/*
		 * make raises this limit. A compiler that needs more than its server has crashes, and runs again as the
		 * original command.
		 */
		if (resource == RLIMIT_STACK && limit.rlim_cur > USUAL_STACK_BYTES) limit.rlim_cur = USUAL_STACK_BYTES;
		mix(&limit, sizeof limit);
	}
	mix_text("/proc/self/cgroup");
	if (count > 0) mix(groups, (size_t)count * sizeof *groups);
	static const char *const namespaces[] = {
		"/proc/self/ns/net", "/proc/self/ns/mnt", "/proc/self/ns/pid", "/proc/self/ns/user"};
	for (size_t i = 0; i < sizeof namespaces / sizeof *namespaces; i++) {
		char name[64];
		ssize_t size = readlink(namespaces[i], name, sizeof name);
		if (size > 0) mix(name, (size_t)size);
	}
	/* Shells reorder variables, so their hashes are added. */
	uint64_t start = hash, sum = hash;
	for (char **variable = environ; *variable != NULL; variable++) {
		if (!is_of_process(*variable)) continue;
		hash = start;
		mix(*variable, strlen(*variable) + 1);
		sum += hash;
	}
	if (snprintf(place, sizeof place, "%s/%016llx", directory, (unsigned long long)sum) >= (int)sizeof place)
		run_here();
}

static const char *at_place(const char *ending)
{
	static char path[108];
	snprintf(path, sizeof path, "%s%s", place, ending);
	return path;
}
