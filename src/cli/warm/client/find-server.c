/* Connects to the server, or starts one; part of mesh-client.c. */

/* The close_range syscall number, equal on all architectures. Older headers lack it. */
#define NR_CLOSE_RANGE 436
/* A second command within this time starts a server. */
#define SOON_S 60
/* A server that is not listening after this time has failed to start. */
#define START_S 20
/* How long a compile and `mesh with` wait for a starting server, and their poll interval. */
#define ARRIVAL_MS 10000
#define LOOK_MS 10
#define STARTS_MAX 3
#define SERVERS_MAX 8

static int is_recent(const char *path)
{
	struct stat file;
	return stat(path, &file) == 0 && time(NULL) - file.st_mtime < SOON_S;
}

/* Touches the file, and returns whether it had been touched within SOON_S. */
static int was_touched(const char *path)
{
	int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, 0600);
	if (fd >= 0) {
		close(fd);
		return 0;
	}
	int was_recent = is_recent(path);
	utimensat(AT_FDCWD, path, NULL, 0);
	return was_recent;
}

/*
 * Returns whether the user has fewer than SERVERS_MAX servers that have not paused; killed servers count until the next
 * server starts. Also removes stale marker files, which pile up under build tracers that create namespaces per command.
 */
static int has_room(void)
{
	char directory[sizeof place];
	strcpy(directory, place);
	*strrchr(directory, '/') = 0;
	DIR *names = opendir(directory);
	if (names == NULL) return 0;
	int count = 0;
	for (struct dirent *entry; (entry = readdir(names)) != NULL;) {
		struct stat file;
		char *ending = strchr(entry->d_name, '.');
		if (strlen(entry->d_name) == 16) count++;
		if (ending != NULL && !strcmp(ending, ".paused")) count--;
		if (ending == NULL || (strcmp(ending, ".used") && strcmp(ending, ".failed") && strcmp(ending, ".told")))
			continue;
		if (fstatat(dirfd(names), entry->d_name, &file, 0) < 0 || time(NULL) - file.st_mtime < SOON_S) continue;
		unlinkat(dirfd(names), entry->d_name, 0);
	}
	closedir(names);
	return count < SERVERS_MAX;
}

/* Under Landlock, a process may not inspect one that has more rights. The server makes the opposite check. */
static int is_in_our_sandbox(pid_t pid)
{
	char path[64], target[1];
	snprintf(path, sizeof path, "/proc/%d/exe", (int)pid);
	return readlink(path, target, sizeof target) >= 0 || errno != EACCES;
}

static int reach_server(const char *path)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	snprintf(address.sun_path, sizeof address.sun_path, "%s", path);
	struct ucred peer = {.uid = (uid_t)-1};
	socklen_t length = sizeof peer;
	int is_there = connect(server, (struct sockaddr *)&address, sizeof address) == 0 &&
		getsockopt(server, SOL_SOCKET, SO_PEERCRED, &peer, &length) == 0 && peer.uid == geteuid();
	server_pid = peer.pid;
	if (is_there && !is_in_our_sandbox(server_pid)) run_without("it runs outside the sandbox of this command");
	return is_there;
}

/* Connects to the enclosing `mesh with`, if that serves its compiles and has this process's state. */
static int reach_build(void)
{
	const char *name = build_socket == NULL ? NULL : strrchr(build_socket, '/');
	if (name == NULL || strcmp(name + 1, server_name)) return 0;
	server = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (!(is_served_by_build = reach_server(build_socket))) close(server);
	return is_served_by_build;
}

/* Takes the lock that a starting server holds, or returns -1. The server removes the file when it listens. */
static int lock_start(void)
{
	struct stat file;
	int fd = open(at_place(".start"), O_RDONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
	if (fd < 0) run_without("its directory cannot be written");
	if (flock(fd, LOCK_EX | LOCK_NB) == 0) {
		futimens(fd, NULL);
		return fd;
	}
	if (fstat(fd, &file) == 0 && time(NULL) - file.st_mtime > START_S) unlink(at_place(".start"));
	close(fd);
	return -1;
}

static void start_server(const char *program, int lock)
{
	pid_t pid = fork();
	if (pid > 0) waitpid(pid, NULL, 0);
	if (pid != 0) return;
	int null = open("/dev/null", O_RDWR);
	for (int fd = 0; fd < 3; fd++) dup2(fd == 0 ? lock : null, fd);
	if (syscall(NR_CLOSE_RANGE, 3u, ~0u, 0u) < 0)
		for (int fd = 3; fd < 1024; fd++) close(fd);
	if (setsid() < 0 || fork() != 0 || chdir("/") < 0) _exit(0);
	/* A preloaded library may read any variable, so such a server keeps all, and ends soon instead. */
	const char *preloaded = getenv("LD_PRELOAD");
	if (preloaded == NULL || *preloaded == 0) environ = variables_where(is_for_server, 1);
	/* malloc otherwise raises this threshold, and then keeps the memory of freed buffers. */
	setenv("MALLOC_MMAP_THRESHOLD_", "131072", 0);
	/*
	 * By default, V8 lets the heap grow to four times its live data, and optimizes code that a short build hardly runs.
	 */
	execl(node[0], node[0], "--max-semi-space-size=16", "--heap-growing-percent=150",
		"--invocation-count-for-turbofan=30000", program, place, compiler != NULL || is_build ? "cc" : "any",
		(char *)NULL);
	_exit(126);
}

static void pause_briefly(void)
{
	nanosleep(&(struct timespec){.tv_nsec = LOOK_MS * 1000000L}, NULL);
}

/* Returns whether a command can run in a Node of its own. */
static int does_node_start(void)
{
	pid_t pid = fork();
	if (pid == 0) {
		int null = open("/dev/null", O_RDWR);
		for (int fd = 0; fd < 3; fd++) dup2(null, fd);
		alarm(SILENT_S);
		execl(node[0], node[0], node[1], "--version", (char *)NULL);
		_exit(126);
	}
	int status;
	return pid > 0 && waitpid(pid, &status, 0) == pid && status == 0;
}

/* Connects to the server, and starts one if that is worthwhile. Returns whether it is connected. */
static int find_server(void)
{
	server = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (server < 0) return 0;
	/* This also bounds connect(). */
	setsockopt(server, SOL_SOCKET, SO_SNDTIMEO, &(struct timeval){.tv_sec = SILENT_S}, sizeof(struct timeval));
	if (reach_server(place)) return 1;
	if (errno == EAGAIN) run_without("it did not answer");
	char program[4096];
	/* The extension is .ts in a checkout. */
	const char *end = strrchr(node[1], '/'), *extension = strrchr(node[1], '.');
	if (end == NULL || extension == NULL ||
		snprintf(program, sizeof program, "%.*s/warm/warm-main%s", (int)(end - node[1]), node[1], extension) >=
			(int)sizeof program ||
		access(program, R_OK) < 0)
		run_without("its program is missing; install mesh again");
	int is_soon = was_touched(at_place(".used")), is_free = has_room();
	int is_in_build = compiler != NULL && (getenv("MAKELEVEL") != NULL || getenv("MESH_BUILD") != NULL);
	if (lost == NULL && !(is_soon || is_in_build || is_build)) return 0;
	if (lost == NULL && !is_free) run_without("you have too many of them; end them with mesh resident stop");
	int has_failed = is_recent(at_place(".failed"));
	/* Compiles wait for a starting server. Otherwise each of make's parallel compiles would start its own Node. */
	for (int waits = has_failed ? 1 : ARRIVAL_MS / LOOK_MS, starts = 0; waits > 0 && starts <= STARTS_MAX; waits--) {
		int lock = lock_start(), is_there = reach_server(place);
		if (lock >= 0) {
			if (is_there) unlink(at_place(".start"));
			else if (starts++ < STARTS_MAX) start_server(program, lock);
			close(lock);
		}
		if (is_there || (compiler == NULL && !is_build)) return is_there;
		pause_briefly();
	}
	if (!has_failed && !is_build) was_touched(at_place(".failed"));
	if (is_build || !has_fallback() || (lost == NULL && !is_test && does_node_start()))
		run_without("it does not start");
	int is_quiet = !may_warn() || is_recent(at_place(".told")) || was_touched(at_place(".told"));
	run_compiler("the resident process does not start; see mesh version", is_quiet);
}
