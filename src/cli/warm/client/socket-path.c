/*
 * Chooses the path of the server's socket; part of mesh-client.c.
 *
 * Client and server must have the same user and per-process state: program, namespaces, root directory, groups, umask,
 * scheduling, privileges, time zone and some environment variables. The socket's name is a hash of that state.
 */

#define GROUPS_MAX 64
#define IOPRIO_OF_PROCESS 1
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

/* Hashes a file's text. Used for the cgroup, so that killing one cgroup does not kill commands from another. */
static void mix_text(const char *path)
{
	char text[4096];
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t size = fd < 0 ? 0 : read(fd, text, sizeof text);
	if (size > 0) mix(text, (size_t)size);
	if (fd >= 0) close(fd);
}

/* ctest may give each test its own CPUs, so a test has the scheduling of its build here. */
static void mix_scheduling(void)
{
	pid_t pid = is_test ? pid_of_build() : 0;
	cpu_set_t cpus[4] = {0};
	sched_getaffinity(pid, sizeof cpus, cpus);
	mix(cpus, sizeof cpus);
	const long facts[] = {
		sched_getscheduler(pid), syscall(SYS_ioprio_get, IOPRIO_OF_PROCESS, pid), getpriority(PRIO_PROCESS, (id_t)pid)};
	mix(facts, sizeof facts);
}

/* A domain of Landlock has no name, so `reach_server` compares those. */
static void mix_privileges(void)
{
	static const char *const names[] = {"\nCapEff:", "\nCapBnd:", "\nNoNewPrivs:", "\nSeccomp:", "\nSeccomp_filters:"};
	char text[4096] = "";
	int fd = open("/proc/self/status", O_RDONLY | O_CLOEXEC);
	if (fd >= 0 && read(fd, text, sizeof text - 1) < 0) *text = 0;
	if (fd >= 0) close(fd);
	for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
		const char *line = strstr(text, names[i]);
		if (line != NULL) mix(line, strcspn(line + 1, "\n") + 1);
	}
	mix_text("/proc/self/attr/current");
}

static void name_server(void)
{
	mix_file(node[1]);
	struct stat root = {0}, zone = {0};
	/* Node reads the time zone once. */
	stat("/etc/localtime", &zone);
	if (stat("/", &root) < 0) run_here();
	gid_t groups[GROUPS_MAX];
	int count = getgroups(GROUPS_MAX, groups);
	mode_t mask = umask(0);
	umask(mask);
	const uint64_t facts[] = {
		root.st_dev, root.st_ino, mask, getuid(), getgid(), getegid(), zone.st_ino, (uint64_t)zone.st_mtime};
	mix(facts, sizeof facts);
	mix_scheduling();
	mix_privileges();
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
	snprintf(server_name, sizeof server_name, "%016llx", (unsigned long long)sum);
}

__attribute__((noreturn)) static void refuse_directory(const char *directory, const char *problem)
{
	static char reason[256];
	snprintf(reason, sizeof reason, "its directory %s %s", directory, problem);
	run_without(reason);
}

static void find_place(void)
{
	char directory[64], problem[128];
	const char *runtime = getenv("XDG_RUNTIME_DIR");
	struct stat own;
	/* After `su`, XDG_RUNTIME_DIR may belong to another user. */
	int is_own = runtime != NULL && runtime[0] == '/' && strlen(runtime) < sizeof directory - 8 &&
		stat(runtime, &own) == 0 && own.st_uid == geteuid();
	if (is_own) snprintf(directory, sizeof directory, "%s/mesh", runtime);
	else snprintf(directory, sizeof directory, "/tmp/mesh-%u", geteuid());
	if ((mkdir(directory, 0700) < 0 && errno != EEXIST) || lstat(directory, &own) < 0) {
		snprintf(problem, sizeof problem, "cannot be created: %s", strerror(errno));
		refuse_directory(directory, problem);
	}
	if (!S_ISDIR(own.st_mode)) refuse_directory(directory, "is a file or a link; remove it");
	if (own.st_uid != geteuid()) refuse_directory(directory, "belongs to another user; set XDG_RUNTIME_DIR");
	if ((own.st_mode & 077) != 0) {
		snprintf(problem, sizeof problem, "has the mode %o, and needs 700", own.st_mode & 0777);
		refuse_directory(directory, problem);
	}
	snprintf(place, sizeof place, "%s/%s", directory, server_name);
}

static const char *at_place(const char *ending)
{
	static char path[108];
	snprintf(path, sizeof path, "%s%s", place, ending);
	return path;
}
