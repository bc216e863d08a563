/*
 * mesh-client: runs one `mesh` command in a resident Node process (the server), because starting Node takes 0.2 s of
 * CPU time. `bin/mesh` invokes it as `mesh-client NODE MAIN [ARGUMENT...]`.
 *
 * If no server is usable, it execs NODE MAIN ARGUMENT... instead. A server is started on the second command within a
 * minute, so that a single command leaves no process behind, or by a build. See warm-main.ts.
 *
 * A compile survives the loss of its server (ADR 42). The client kills what is left of that server, and has a new one
 * queue the compile for a local CPU. If that fails too, it execs the compiler.
 *
 * For `mesh with`, the server prepares the build and sums it up, but the build is a child of this process. If the
 * server is lost, the build goes on, and NODE MAIN does the rest.
 *
 * A copy with a file `.NAME.command` beside it is a launcher of `mesh with`: see launcher-files.ts.
 *
 * Client and server must have the same user and per-process state: program, namespaces, root directory, groups, umask
 * and some environment variables. The socket's name is a hash of that state.
 *
 * A frame has a type (1 byte), a length (u32, native byte order) and a payload. Client to server: `R` run a command
 * (NUL-terminated fields: tty flags, pid and repeat flag; terminal size; directory; argument count; arguments;
 * environment); `I` signal; `W` terminal size; `E` exit status of the child.
 * Server to client: `A` acknowledgement or heartbeat; `N` the command needs its own process; `L` exec this program
 * (NUL-terminated arguments); `H` like `L`, but the program keeps the socket open; `1` stdout; `2` stderr; `X` exit
 * status; `K` die by this signal; `S` run a child (see `run_child`).
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <libgen.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* The close_range syscall number, equal on all architectures. Older headers lack it. */
#define NR_CLOSE_RANGE 436
#define HEAD_BYTES 5
/* A second command within this time starts a server. */
#define SOON_S 60
/* A server that is not listening after this time has failed to start. */
#define START_S 20
/* How long a compile and `mesh with` wait for a starting server, and their poll interval. */
#define ARRIVAL_MS 10000
#define BUILD_ARRIVAL_MS 2000
#define LOOK_MS 10
/* The client exits if the server does not acknowledge a signal within this time. */
#define ANSWER_S 5
/* A silent server is hung after this time, or after the longer one while it uses the CPU. */
#define SILENT_S 10
#define BUSY_S 60
#define STARTS_MAX 3
#define SERVERS_MAX 8
#define GROUPS_MAX 64
#define USUAL_STACK_BYTES (8 << 20)
#define EXIT_UNAVAILABLE 69
#define EXIT_NO_SPACE 73
#define EXIT_BROKEN_PIPE 141

extern char **environ;
static char **node; /* NODE MAIN ARGUMENT... */
static char place[108 - 16]; /* socket path, leaving space for a suffix */
static int server = -1;
static pid_t server_pid;
/* The caller's environment. `environ` has additions for Node. */
static char **original;
/* The compiler command line of `mesh cc`. */
static char **compiler;
/* Whether the command is `cc` or `thinlto`, which can be repeated. */
static int is_compile;
/* Whether the command is `with` or `make`. */
static int is_build;
/* Why the compile has lost a server, or NULL. */
static const char *lost;
/* Whether cargo has been told that the crate's metadata is ready. It panics if it is told twice. */
static int has_announced;
static const char METADATA_NOTICE[] = ".rmeta\",\"emit\":\"metadata\"}\n";

/* ---- the environment ---- */

static size_t count_of(char *const *words)
{
	size_t count = 0;
	while (words[count] != NULL) count++;
	return count;
}

/* Returns the NUL-terminated words in `bytes`, followed by `more`. */
static char **words_of(char *bytes, size_t size, char *const *more)
{
	size_t count = 0, extra = more == NULL ? 0 : count_of(more);
	for (size_t at = 0; at < size; at++) count += bytes[at] == 0;
	char **words = calloc(count + extra + 1, sizeof *words);
	if (words == NULL) abort();
	for (size_t i = 0; i < count; i++, bytes += strlen(bytes) + 1) words[i] = bytes;
	for (size_t i = 0; i < extra; i++) words[count + i] = more[i];
	return words;
}

/* Replaces the environment by the copy that bin/mesh has saved: see caller-environment.ts. */
static void restore_environment(void)
{
	static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
	static char bytes[1 << 20];
	const char *head = getenv("MESH_ENVIRON");
	int pid, count, held = 0;
	if (head == NULL || sscanf(head, "%d %d", &pid, &count) != 2 || pid != getpid() || count <= 0) return;
	size_t size = 0;
	uint32_t bits = 0;
	for (int i = 0; i < count; i++) {
		char name[32];
		snprintf(name, sizeof name, "MESH_ENVIRON_%d", i);
		const char *at = getenv(name), *digit;
		if (at == NULL || size + strlen(at) > sizeof bytes) return;
		for (; *at != 0 && (digit = strchr(digits, *at)) != NULL; at++) {
			bits = bits << 6 | (uint32_t)(digit - digits);
			if ((held += 6) >= 8) bytes[size++] = (char)(bits >> (held -= 8));
		}
	}
	environ = words_of(bytes, size, NULL);
}

/* Takes the variables that select the server from the enclosing `mesh with`, since a build may change them. */
static void use_places_of_build(void)
{
	static const char *const names[] = {"HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"};
	const char *build = getenv("MESH_BUILD");
	char path[64], *word = NULL;
	size_t room = 0;
	struct stat own, other;
	snprintf(path, sizeof path, "/proc/%d/environ", build == NULL ? 0 : atoi(build));
	if (stat(path, &other) < 0 || stat("/proc/self/environ", &own) < 0 || own.st_uid != other.st_uid) return;
	FILE *variables = fopen(path, "re");
	if (variables == NULL) return;
	for (size_t i = 0; i < sizeof names / sizeof *names; i++) unsetenv(names[i]);
	while (getdelim(&word, &room, 0, variables) > 0)
		for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
			size_t length = strlen(names[i]);
			if (!strncmp(word, names[i], length) && word[length] == '=') setenv(names[i], word + length + 1, 1);
		}
	free(word);
	fclose(variables);
}

/* Sets Node's code cache as bin/mesh does. */
static void set_code_cache(void)
{
	char path[4096];
	const char *cache = getenv("XDG_CACHE_HOME"), *home = getenv("HOME");
	int has_cache = cache != NULL && *cache != 0;
	if (getenv("NODE_COMPILE_CACHE") != NULL || (!has_cache && (home == NULL || *home == 0))) return;
	snprintf(path, sizeof path, "%s%s/mesh/compiled", has_cache ? cache : home, has_cache ? "" : "/.cache");
	setenv("NODE_COMPILE_CACHE", path, 1);
	setenv("MESH_OWN_CACHE", "1", 1);
}

/* ---- running a program in this process ---- */

/* Lists the inherited descriptors in MESH_DESCRIPTORS, for inherited-descriptors.ts. */
static void list_descriptors(void)
{
	char list[4096];
	int size = snprintf(list, sizeof list, "%d", (int)getpid());
	DIR *names = opendir("/proc/self/fd");
	if (names == NULL) return;
	for (struct dirent *entry; size < (int)sizeof list - 16 && (entry = readdir(names)) != NULL;) {
		int fd = atoi(entry->d_name);
		if (fd > 2 && fcntl(fd, F_GETFD) == 0) size += snprintf(list + size, sizeof list - (size_t)size, " %d", fd);
	}
	closedir(names);
	setenv("MESH_DESCRIPTORS", list, 1);
}

/* Sends stderr through a child process that drops the notice about the metadata. */
static void filter_notice(void)
{
	int ends[2];
	if (pipe2(ends, O_CLOEXEC) < 0) return;
	pid_t pid = fork();
	if (pid > 0) dup2(ends[1], 2);
	if (pid != 0) return;
	dup2(ends[0], 0);
	close(ends[1]);
	char *line = NULL;
	size_t room = 0;
	for (ssize_t size; (size = getline(&line, &room, stdin)) > 0;)
		if (strstr(line, METADATA_NOTICE) == NULL) fwrite(line, 1, (size_t)size, stderr);
	_exit(0);
}

__attribute__((noreturn)) static void run_program(char **words, char **variables)
{
	if (has_announced) filter_notice();
	execvpe(words[0], words, variables);
	int error = errno;
	fprintf(stderr, "mesh: %s: %s\n", words[0], strerror(error));
	_exit(error == ENOENT ? 127 : 126);
}

static int has_fallback(void)
{
	const char *choice = getenv("MESH_CC_FALLBACK");
	return choice == NULL ||
		(strcmp(choice, "0") && strcasecmp(choice, "false") && strcasecmp(choice, "no") && strcasecmp(choice, "off"));
}

/* The rule of fallback.ts, for when no Node is left to apply it. */
__attribute__((noreturn)) static void run_compiler(const char *reason, int is_quiet)
{
	if (!has_fallback()) {
		fprintf(stderr, "mesh cc: %s (MESH0101)\n", reason);
		_exit(EXIT_UNAVAILABLE);
	}
	if (!is_quiet) fprintf(stderr, "mesh cc: compiled here: %s\n", reason);
	run_program(compiler, original);
}

/* Runs the command without a server. The variables tell command-process.ts what Node is about to change. */
__attribute__((noreturn)) static void run_here(void)
{
	if (compiler != NULL && lost != NULL) run_compiler(lost, 0);
	if (compiler != NULL) {
		environ = words_of(NULL, 0, original);
		set_code_cache();
	}
	list_descriptors();
	struct sigaction hangup;
	if (sigaction(SIGHUP, NULL, &hangup) == 0 && hangup.sa_handler == SIG_IGN) setenv("MESH_NOHUP", "1", 1);
	struct rlimit files = {0};
	char number[32];
	getrlimit(RLIMIT_NOFILE, &files);
	snprintf(number, sizeof number, "%llu", (unsigned long long)files.rlim_cur);
	setenv("MESH_OPEN_FILES", number, 1);
	run_program(node, environ);
}

/*
 * Runs a child as command-process.ts does, and returns its exit status. The fields are a FIFO, two descriptors for it,
 * the changes to the environment (`NAME=value` or `NAME`), an empty field, and the command.
 */
static int run_child(char **fields)
{
	static const int numbers[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGCHLD};
	sigset_t ours, before;
	sigemptyset(&ours);
	for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) {
		sigaddset(&ours, numbers[i]);
		if (numbers[i] != SIGHUP) signal(numbers[i], SIG_DFL);
	}
	sigprocmask(SIG_BLOCK, &ours, &before);
	pid_t pid = fork();
	if (pid == 0) {
		for (int i = 1; i <= 2 && fields[0][0] != 0; i++) dup2(open(fields[0], O_RDWR | O_CLOEXEC), atoi(fields[i]));
		environ = original;
		for (fields += 3; **fields != 0; fields++) {
			if (strchr(*fields, '=') == NULL) unsetenv(*fields);
			else putenv(*fields);
		}
		sigprocmask(SIG_SETMASK, &before, NULL);
		run_program(fields + 1, environ);
	}
	if (pid < 0) perror("mesh: the command cannot be started");
	int status = W_EXITCODE(126, 0), has_terminal = isatty(1) || isatty(2);
	while (pid > 0) {
		int number = sigwaitinfo(&ours, NULL);
		if (number == SIGCHLD && waitpid(pid, &status, WNOHANG) != 0) break;
		/* A terminal signals the whole process group. */
		if (number > 0 && number != SIGCHLD && !(has_terminal && (number == SIGINT || number == SIGQUIT)))
			kill(pid, number);
	}
	sigprocmask(SIG_SETMASK, &before, NULL);
	return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

/* ---- launchers ---- */

/*
 * Returns whether a call of a compiler has no operand, only preprocesses, or has stdin, stdout or /dev/null as its
 * source or output. commands/cc.ts would run these unchanged too, and decides all doubtful cases.
 */
static int is_probe(char **words)
{
	int has_operand = 0, preprocesses = 0, may_scan_modules = 0;
	for (char **at = words + 1; *at != NULL; at++) {
		const char *word = *at, *last = at[-1];
		int is_file = *last != '-' || !strcmp(last, "-o") || !strcmp(last, "-c") || !strcmp(last, "-S");
		if (is_file && (!strcmp(word, "-") || !strcmp(word, "/dev/null"))) return 1;
		has_operand |= *word != '-' || !strncmp(word, "-Wl,", 4) || !strncmp(word, "-l", 2);
		preprocesses |= strncmp(last, "-X", 2) && (!strcmp(word, "-E") || !strcmp(word, "-M") || !strcmp(word, "-MM"));
		may_scan_modules |= *word == '@' || !strncmp(word, "-fdeps-", 7);
	}
	return !has_operand || (preprocesses && !may_scan_modules);
}

/* Removes the launchers from PATH. With `compilers`, those of build tools stay, after these directories. */
static void set_launchers_in_path(const char *compilers)
{
	const char *path = getenv("PATH");
	char *rest = path == NULL ? NULL : strdup(path);
	char *kept = rest == NULL ? NULL : calloc(strlen(rest) + (compilers == NULL ? 0 : strlen(compilers)) + 3, 1);
	if (kept == NULL) return;
	for (char *one; (one = strsep(&rest, ":")) != NULL;) {
		if (compilers != NULL && strstr(one, "/launchers/path-tools-") != NULL) {
			if (*compilers != 0) strcat(strcat(kept, ":"), compilers);
			compilers = "";
		} else if (strstr(one, "/launchers/path-") != NULL) continue;
		strcat(strcat(kept, ":"), one);
	}
	setenv("PATH", kept + 1, 1);
}

/* Returns whether the directory in which make or ninja will work has this file. */
static int builds_beside(const char *name, char **arguments)
{
	int directory = AT_FDCWD;
	for (char **word = arguments; *word != NULL; word++) {
		const char *path = !strcmp(*word, "-C")   ? word[1]
			: !strncmp(*word, "-C", 2)            ? *word + 2
			: !strncmp(*word, "--directory=", 12) ? *word + 12
												  : NULL;
		if (path != NULL) directory = openat(directory, path, O_PATH | O_CLOEXEC);
	}
	return faccessat(directory, name, F_OK, 0) == 0;
}

/*
 * Runs make, ninja or cmake for `words`, which are CLIENT NODE MAIN tool PROGRAM. cmake must not find the launchers of
 * compilers, also when a build regenerates its files, whereas any other build needs them.
 */
__attribute__((noreturn)) static void run_tool(char **words, char **argv)
{
	const char *name = strrchr(words[4], '/') + 1, *mode = argv[1] == NULL ? "" : argv[1];
	const char *compilers = getenv("MESH_LAUNCHERS"), *path = getenv("PATH");
	int is_cmake = strstr(name, "cmake") != NULL,
		is_sub_make = !is_cmake && strstr(name, "make") != NULL && getenv("MAKELEVEL") != NULL;
	int is_query = !strcmp(mode, "--version") || (is_cmake && !strcmp(mode, "-E"));
	if (getenv("MESH_JOBS") != NULL && getenv("MESH_ADJUSTED") == NULL && !is_sub_make && !is_query &&
		access(words[1], X_OK) == 0) {
		/* nested-tools.ts adjusts the command, and runs this launcher again. So does the fallback of a compile. */
		char **asked = words_of(NULL, 0, words);
		asked[3] = "cc";
		asked[4] = "--";
		if ((asked = realloc(asked, (6 + count_of(argv)) * sizeof *asked)) == NULL) abort();
		memcpy(asked + 5, argv, (count_of(argv) + 1) * sizeof *argv);
		setenv("MESH_ADJUSTED", "1", 1);
		execv(asked[0], asked);
	}
	unsetenv("MESH_ADJUSTED");
	if (is_cmake) set_launchers_in_path(strcmp(mode, "--build") ? NULL : "");
	else if (builds_beside("CMakeCache.txt", argv + 1)) set_launchers_in_path("");
	else if (compilers != NULL && path != NULL && strstr(path, compilers) == NULL) set_launchers_in_path(compilers);
	/* make has its own name in $(MAKE), and cmake finds its modules by it. */
	if (strchr(argv[0], '/') == NULL) execv(words[4], argv);
	argv[0] = words[4];
	run_program(argv, environ);
}

/*
 * Runs the command beside this program: `CLIENT NODE MAIN cc [COMPILER]`, or that of `run_tool`. Returns if there is
 * none.
 */
static void launch(char **argv)
{
	char **arguments = argv + 1;
	static char bytes[5 * 4096];
	char self[4096], path[4096 + 16];
	ssize_t size = readlink("/proc/self/exe", self, sizeof self - 1);
	if (size > 0) self[size] = 0;
	/* /proc may be missing, or another `mesh with` may just have replaced the launcher. */
	if ((size <= 0 || access(self, F_OK) < 0) && realpath((const char *)getauxval(AT_EXECFN), self) == NULL) return;
	const char *name = strrchr(self, '/') + 1;
	if (snprintf(path, sizeof path, "%.*s.%s.command", (int)(name - self), self, name) >= (int)sizeof path) return;
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0 || (size = read(fd, bytes, sizeof bytes)) <= 0) return;
	char **words = words_of(bytes, (size_t)size, arguments);
	if (!strcmp(words[3], "tool")) run_tool(words, argv);
	if (words[4] != NULL && is_probe(words + 4)) run_program(words + 4, environ);
	if (access(words[1], X_OK) == 0 && access(words[2], R_OK) == 0) execv(words[0], words);
	/* mesh has been removed. */
	if (words[4] == NULL) _exit(2);
	run_program(words + 4, environ);
}

/* ---- arguments that are not UTF-8, which Node cannot pass on ---- */

static int is_utf8(const char *word)
{
	for (const unsigned char *at = (const unsigned char *)word; *at != 0;) {
		int more = *at < 0x80 ? 0 : *at < 0xc2 ? -1 : *at < 0xe0 ? 1 : *at < 0xf0 ? 2 : *at < 0xf5 ? 3 : -1;
		if (more < 0) return 0;
		for (at++; more > 0; more--, at++)
			if ((*at & 0xc0) != 0x80) return 0;
	}
	return 1;
}

static int are_utf8(char **words)
{
	while (*words != NULL && is_utf8(*words)) words++;
	return *words == NULL;
}

static char **skip_options(char **word)
{
	static const char *const with_value[] = {"--image", "--node", "--socket", "--data", "--color"};
	while (*word != NULL && **word == '-') {
		const char *option = *word++;
		for (size_t i = 0; i < sizeof with_value / sizeof *with_value; i++)
			word += *word != NULL && !strcmp(option, with_value[i]);
	}
	return word;
}

/* Sets `compiler`. Execs it directly if an argument is not UTF-8, as in some old projects' file names and macros. */
static void take_compiler(char **words)
{
	if (*words == NULL) return;
	compiler = words;
	/* A compiler that mesh runs has called this one, which belongs to the same compile. */
	if (getenv("MESH_TRACE_PARENT") != NULL) run_program(compiler, original);
	/* Options of `mesh cc` itself are left for Node to check. */
	if (!are_utf8(compiler) || (compiler == node + 3 && is_probe(compiler))) run_program(compiler, original);
}

/* ---- choosing the server ---- */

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

/* Touches the file, and returns whether it had been touched within `seconds`. */
static int was_touched(const char *path, int seconds)
{
	struct stat file;
	int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, 0600);
	if (fd >= 0) {
		close(fd);
		return 0;
	}
	int is_recent = stat(path, &file) == 0 && time(NULL) - file.st_mtime < seconds;
	utimensat(AT_FDCWD, path, NULL, 0);
	return is_recent;
}

/*
 * Returns whether the user has fewer than SERVERS_MAX servers; killed servers count until the next server starts. Also
 * removes stale marker files, which pile up under build tracers that create namespaces per command.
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
		if (ending == NULL || (strcmp(ending, ".used") != 0 && strcmp(ending, ".failed") != 0)) continue;
		if (fstatat(dirfd(names), entry->d_name, &file, 0) < 0 || time(NULL) - file.st_mtime < SOON_S) continue;
		unlinkat(dirfd(names), entry->d_name, 0);
	}
	closedir(names);
	return count < SERVERS_MAX;
}

static int reach_server(void)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	strcpy(address.sun_path, place);
	struct ucred peer = {.uid = (uid_t)-1};
	socklen_t length = sizeof peer;
	int is_there = connect(server, (struct sockaddr *)&address, sizeof address) == 0 &&
		getsockopt(server, SOL_SOCKET, SO_PEERCRED, &peer, &length) == 0 && peer.uid == geteuid();
	server_pid = peer.pid;
	return is_there;
}

/* Takes the lock that a starting server holds, or returns -1. The server removes the file when it listens. */
static int lock_start(void)
{
	struct stat file;
	int fd = open(at_place(".start"), O_RDONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
	if (fd < 0) run_here();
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

/* Connects to the server, and starts one if that is worthwhile. Returns whether it is connected. */
static int find_server(void)
{
	server = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (server < 0) return 0;
	/* This also bounds connect(). */
	setsockopt(server, SOL_SOCKET, SO_SNDTIMEO, &(struct timeval){.tv_sec = SILENT_S}, sizeof(struct timeval));
	if (reach_server()) return 1;
	if (errno == EAGAIN) return 0;
	char program[4096];
	/* The extension is .ts in a checkout. */
	const char *end = strrchr(node[1], '/'), *extension = strrchr(node[1], '.');
	if (end == NULL || extension == NULL ||
		snprintf(program, sizeof program, "%.*s/warm/warm-main%s", (int)(end - node[1]), node[1], extension) >=
			(int)sizeof program ||
		access(program, R_OK) < 0)
		return 0;
	int is_soon = was_touched(at_place(".used"), SOON_S), is_free = has_room();
	int is_in_build = compiler != NULL && (getenv("MAKELEVEL") != NULL || getenv("MESH_BUILD") != NULL);
	if (lost == NULL && (!(is_soon || is_in_build || is_build) || !is_free)) return 0;
	struct stat mark;
	int has_failed = stat(at_place(".failed"), &mark) == 0 && time(NULL) - mark.st_mtime < SOON_S;
	/* Compiles wait for a starting server. Otherwise each of make's parallel compiles would start its own Node. */
	for (int waits = has_failed ? 1 : (is_build ? BUILD_ARRIVAL_MS : ARRIVAL_MS) / LOOK_MS, starts = 0;
		 waits > 0 && starts <= STARTS_MAX; waits--) {
		int lock = lock_start(), is_there = reach_server();
		if (lock >= 0) {
			if (is_there) unlink(at_place(".start"));
			else if (starts++ < STARTS_MAX) start_server(program, lock);
			close(lock);
		}
		if (is_there || (compiler == NULL && !is_build)) return is_there;
		pause_briefly();
	}
	if (is_build || !has_fallback()) return 0;
	/* Node is broken or overloaded, so one more would not help. */
	run_compiler("the resident process does not start; see mesh version",
		has_failed || was_touched(at_place(".failed"), SOON_S));
}

/* Kills the compilers of a lost server, which would write the same files as the next compiler. Returns their number. */
static int kill_orphans(void)
{
	char marker[48], path[64], *word = NULL;
	size_t room = 0;
	int count = 0;
	snprintf(marker, sizeof marker, "MESH_TRACE_PARENT=%d", (int)server_pid);
	DIR *names = opendir("/proc");
	if (names == NULL) return 0;
	for (struct dirent *entry; (entry = readdir(names)) != NULL;) {
		struct stat file;
		int pid = atoi(entry->d_name);
		snprintf(path, sizeof path, "/proc/%d/environ", pid);
		FILE *variables = pid > 0 && stat(path, &file) == 0 && file.st_uid == geteuid() ? fopen(path, "re") : NULL;
		if (variables == NULL) continue;
		while (getdelim(&word, &room, 0, variables) > 0)
			if (!strcmp(word, marker)) count += kill(pid, SIGKILL) == 0;
		fclose(variables);
	}
	free(word);
	closedir(names);
	return count;
}

/* ---- one command ---- */

static void send_all(const void *bytes, size_t size)
{
	for (size_t at = 0; at < size;) {
		ssize_t count = send(server, (const char *)bytes + at, size - at, MSG_NOSIGNAL);
		if (count >= 0) at += (size_t)count;
		else if (errno != EINTR) return; /* the next read sees the closed socket */
	}
}

static void send_frame(char type, const void *bytes, uint32_t size)
{
	char head[HEAD_BYTES] = {type};
	memcpy(head + 1, &size, sizeof size);
	send_all(head, sizeof head);
	send_all(bytes, size);
}

static size_t size_of_terminal(char *text, size_t room)
{
	struct winsize size = {0};
	for (int fd = 2; fd > 0 && size.ws_col == 0; fd--) ioctl(fd, TIOCGWINSZ, &size);
	return (size_t)snprintf(text, room, "%u %u", size.ws_col, size.ws_row) + 1;
}

static void send_command(void)
{
	char directory[4096], numbers[64], terminal[32];
	size_t size = 0, at = 0;
	if (getcwd(directory, sizeof directory) == NULL) run_here();
	size_of_terminal(terminal, sizeof terminal);
	int count = 0;
	while (node[2 + count] != NULL) count++;
	snprintf(numbers, sizeof numbers, "%d %d %d %d %d", isatty(0), isatty(1), isatty(2), (int)getpid(),
		is_compile || is_build);
	char total[16];
	snprintf(total, sizeof total, "%d", count);
	const char *const first[] = {numbers, terminal, directory, total, NULL};
	char reason[128];
	snprintf(reason, sizeof reason, "MESH_CC_LOST=%s", lost == NULL ? "" : lost);
	const char *const last[] = {lost == NULL ? NULL : reason, NULL};
	const char *const *const lists[] = {first, (const char *const *)node + 2, (const char *const *)original, last};
	for (int i = 0; i < 4; i++)
		for (const char *const *word = lists[i]; *word != NULL; word++) size += strlen(*word) + 1;
	char *bytes = malloc(size);
	if (bytes == NULL || size > UINT32_MAX) run_here();
	for (int i = 0; i < 4; i++)
		for (const char *const *word = lists[i]; *word != NULL; word++)
			at = (size_t)(stpcpy(bytes + at, *word) + 1 - bytes);
	send_frame('R', bytes, (uint32_t)size);
	free(bytes);
}

/* Terminates this process with the given signal. */
__attribute__((noreturn)) static void die_by(int number)
{
	signal(number, SIG_DFL);
	sigset_t none;
	sigemptyset(&none);
	sigprocmask(SIG_SETMASK, &none, NULL);
	raise(number);
	_exit(128 + number);
}

static volatile sig_atomic_t signalled, is_resized;
/* The last forwarded signal that the server has not acknowledged, or 0. */
static int unanswered;
static void hear_signal(int number)
{
	if (number == SIGWINCH) is_resized = 1;
	else signalled = number;
}

static void pass_signals(void)
{
	if (signalled != 0) {
		char number = (char)signalled;
		signalled = 0;
		if (unanswered != 0) die_by(number);
		unanswered = number;
		send_frame('I', &number, 1);
	}
	if (is_resized) {
		char terminal[32];
		is_resized = 0;
		send_frame('W', terminal, (uint32_t)size_of_terminal(terminal, sizeof terminal));
	}
}

/* A writable pipe accepts this many bytes without blocking, so signals are still handled with a slow reader. */
#define PIECE_BYTES 4096u
static void write_output(int fd, const char *bytes, size_t size, const sigset_t *waiting)
{
	struct stat target;
	size_t most = fstat(fd, &target) == 0 && S_ISREG(target.st_mode) ? size : PIECE_BYTES;
	while (size > 0) {
		if (ppoll(&(struct pollfd){.fd = fd, .events = POLLOUT}, 1, NULL, waiting) < 0) {
			pass_signals();
			continue;
		}
		ssize_t count = write(fd, bytes, size < most ? size : most);
		if (count >= 0) {
			bytes += count;
			size -= (size_t)count;
		} else if (errno == EPIPE && fd == 1) _exit(EXIT_BROKEN_PIPE);
		else if (errno != EAGAIN && errno != EINTR) {
			if (fd == 2) return; /* a stderr failure cannot be reported */
			fprintf(stderr, "mesh: the output cannot be written: %s\n", strerror(errno));
			_exit(EXIT_NO_SPACE);
		}
	}
}

static int has_begun, is_hung;
/* The exit status of the build, once it has run. */
static int child_status = -1;

/* Returns whether the server has used more than 10 ms of CPU time since the last call. */
static int is_server_busy(void)
{
	static int64_t last_ms;
	clockid_t clock;
	struct timespec used;
	if (clock_getcpuclockid(server_pid, &clock) != 0 || clock_gettime(clock, &used) < 0) return 0;
	int64_t before_ms = last_ms;
	last_ms = (int64_t)used.tv_sec * 1000 + used.tv_nsec / 1000000;
	return last_ms - before_ms > 10;
}

/*
 * Reads exactly `size` bytes, or returns 0 if the server is gone or hung. Signals are handled only while waiting.
 * Silence is counted second by second, so the time for which the machine was suspended does not count.
 */
static int read_all(char *bytes, size_t size, const sigset_t *waiting)
{
	for (int silence = 0; size > 0;) {
		struct timespec limit = {.tv_sec = unanswered == 0 ? 1 : ANSWER_S};
		int is_limited = unanswered != 0 || is_compile || is_build || !has_begun;
		int ready = ppoll(&(struct pollfd){.fd = server, .events = POLLIN}, 1, is_limited ? &limit : NULL, waiting);
		if (ready == 0) {
			if (unanswered != 0) die_by(unanswered);
			silence += is_server_busy() ? 1 : BUSY_S / SILENT_S;
			/* A build that has not started gives up early, since it can start its own Node. */
			if (is_build && !has_begun && child_status < 0 && silence >= BUSY_S / SILENT_S) return 0;
			if ((is_hung = silence >= BUSY_S)) return 0;
			continue;
		}
		if (ready < 0) {
			if (errno != EINTR) return 0;
			pass_signals();
			continue;
		}
		ssize_t count = read(server, bytes, size);
		if (count <= 0) return 0;
		/* A heartbeat is no answer: a signal always ends a compile. */
		if (!is_compile && !is_build) unanswered = 0;
		bytes += count;
		size -= (size_t)count;
	}
	return 1;
}

/* Looks for the notice about the metadata, which may span two pieces of stderr. */
static void scan_for_notice(const char *bytes, size_t size)
{
	static size_t matched;
	for (size_t at = 0; at < size && !has_announced; at++) {
		matched = bytes[at] == METADATA_NOTICE[matched] ? matched + 1 : bytes[at] == METADATA_NOTICE[0];
		has_announced = matched == sizeof METADATA_NOTICE - 1;
	}
}

/*
 * Relays the command's output and exits with it. Returns the fields of `L`, `H` or `S`, `node` for `N`, or NULL if the
 * server is lost.
 */
static char **relay(const sigset_t *waiting)
{
	static char bytes[64 * 1024];
	for (has_begun = is_hung = 0;; has_begun = 1) {
		char head[HEAD_BYTES];
		uint32_t size;
		if (!read_all(head, sizeof head, waiting)) return NULL;
		memcpy(&size, head + 1, sizeof size);
		if (head[0] == 'N') return node;
		if (head[0] == 'L' || head[0] == 'H' || head[0] == 'S') {
			char *words = malloc(size);
			if (words == NULL || size == 0 || !read_all(words, size, waiting)) return NULL;
			if (head[0] == 'H') fcntl(server, F_SETFD, 0);
			return words_of(words, size, NULL);
		}
		while (size > 0) {
			size_t part = size < sizeof bytes ? size : sizeof bytes;
			if (!read_all(bytes, part, waiting)) return NULL;
			size -= (uint32_t)part;
			if (head[0] == '2' && compiler != NULL) scan_for_notice(bytes, part);
			if (head[0] == '1' || head[0] == '2') write_output(head[0] - '0', bytes, part, waiting);
			else if (head[0] == 'X') _exit((unsigned char)bytes[0]);
			else if (head[0] == 'K') die_by(bytes[0]);
		}
	}
}

/* Runs or continues the command in the server. Returns what `relay` does, with the signal state restored. */
static char **run_in_server(void)
{
	sigset_t ours, before;
	sigemptyset(&ours);
	static const int numbers[] = {SIGINT, SIGTERM, SIGHUP, SIGWINCH};
	struct sigaction old[4];
	for (int i = 0; i < 4; i++) sigaddset(&ours, numbers[i]);
	sigprocmask(SIG_BLOCK, &ours, &before);
	for (int i = 0; i < 4; i++) {
		sigaction(numbers[i], NULL, &old[i]);
		/* Ignored signals stay ignored, as under nohup. */
		if (old[i].sa_handler != SIG_IGN) signal(numbers[i], hear_signal);
	}
	signal(SIGPIPE, SIG_IGN);
	if (child_status < 0) send_command();
	else send_frame('E', &(char){(char)child_status}, 1);
	char **program = relay(&before);
	if (unanswered != 0) die_by(unanswered);
	signal(SIGPIPE, SIG_DFL);
	for (int i = 0; i < 4; i++) sigaction(numbers[i], &old[i], NULL);
	sigprocmask(SIG_SETMASK, &before, NULL);
	return program;
}

/* Makes sure that a lost server writes no output later. */
static void fence_server(void)
{
	if (is_hung && server_pid > 0 && kill(server_pid, SIGKILL) == 0)
		poll(&(struct pollfd){.fd = server, .events = POLLRDHUP}, 1, 1000);
	close(server);
	int rounds = 1000 / LOOK_MS;
	do pause_briefly();
	while (is_compile && has_begun && kill_orphans() > 0 && --rounds > 0);
}

__attribute__((noreturn)) static void run_build(void)
{
	char **fields = are_utf8(node) && are_utf8(original) && find_server() ? run_in_server() : NULL;
	if (fields != NULL && fields != node) {
		/* The server sends several commands if it makes goals one after the other. */
		int count = 0, failure = 0;
		for (char **next = fields; next != NULL && next != node; next = run_in_server(), count++)
			if ((child_status = run_child(next)) != 0) failure = child_status;
		/* The server is lost, so it has not removed its FIFO. */
		if (unlink(fields[0]) == 0) rmdir(dirname(fields[0]));
		char ended[48];
		snprintf(ended, sizeof ended, "%d %d %d", (int)getpid(), failure, count);
		setenv("MESH_BUILD_EXIT", ended, 1);
	}
	run_here();
}

int main(int argc, char **argv)
{
	if (argc > 0) launch(argv);
	if (argc < 3) return 2;
	/* Open /dev/null on closed standard descriptors, so that the socket does not get one of them. */
	int null = open("/dev/null", O_RDWR);
	while (null >= 0 && null < 3) null = dup(null);
	close(null);
	node = argv + 1;
	restore_environment();
	original = words_of(NULL, 0, environ);
	char **words = skip_options(node + 2);
	const char *command = *words == NULL ? "" : *words, *choice = getenv("MESH_WARM");
	if (!strcmp(command, "cc")) take_compiler(skip_options(words + 1));
	if (compiler != NULL) use_places_of_build();
	set_code_cache();
	is_compile = compiler != NULL || !strcmp(command, "thinlto");
	is_build = !strcmp(command, "with") || !strcmp(command, "make");
	if (choice != NULL && !strcmp(choice, "0")) run_here();
	/* A private node must inherit this process's limits and cgroup, and such a command leaves nothing running. */
	for (char **word = node + 2; *word != NULL && strcmp(*word, "--"); word++)
		if (!strcmp(*word, "--standalone")) run_here();
	find_place();
	if (is_build) run_build();
	/* A dying server may still take the second connection. */
	for (int tries = is_compile ? 3 : 1; tries > 0 && find_server(); tries--) {
		char **program = run_in_server();
		if (program == node) break;
		if (program != NULL) run_program(program, original);
		if (has_begun && !is_compile) {
			fprintf(stderr, "mesh: the process that ran this command ended early; run it again with MESH_WARM=0\n");
			return EXIT_UNAVAILABLE;
		}
		fence_server();
		if (has_begun || is_hung) lost = "the process that ran this command hung or ended early";
	}
	run_here();
}
