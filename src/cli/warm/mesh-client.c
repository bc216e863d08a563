/*
 * mesh-client: runs one `mesh` command in a resident Node process (the server), because starting Node takes 0.2 s of
 * CPU time. `bin/mesh` invokes it as `mesh-client NODE MAIN [ARGUMENT...]`.
 *
 * If no server is usable, it execs NODE MAIN ARGUMENT... instead. A server is started on the second command within a
 * minute, so that a single command leaves no process behind, or on the first compile of a build. See warm-main.ts.
 *
 * Client and server must have the same user and per-process state: program, namespaces, root directory, groups, umask
 * and some environment variables. The socket's name is a hash of that state.
 *
 * A frame has a type (1 byte), a length (u32, native byte order) and a payload. Client to server: `R` run a command
 * (NUL-terminated fields: tty flags and pid, terminal size, directory, argument count, arguments, environment); `I`
 * signal; `W` terminal size. Server to client: `A` acknowledged; `N` the command needs its own process; `L` exec this
 * program (NUL-terminated arguments); `H` like `L`, but the program keeps the socket open; `1` stdout; `2` stderr; `X`
 * exit status; `K` die by this signal.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

/* The close_range syscall number, equal on all architectures. Older headers lack it. */
#define NR_CLOSE_RANGE 436
#define HEAD_BYTES 5
/* A second command within this time starts a server. */
#define SOON_S 60
/* A server that is not listening after this time has failed to start. */
#define START_S 20
/* How long a compile waits for a starting server, and its poll interval. */
#define ARRIVAL_MS 3000
#define LOOK_MS 10
/* The client exits if the server does not acknowledge a signal within this time. */
#define ANSWER_S 5
#define SERVERS_MAX 8
#define GROUPS_MAX 64
#define EXIT_UNAVAILABLE 69
#define EXIT_NO_SPACE 73
#define EXIT_BROKEN_PIPE 141

extern char **environ;
static char **node; /* NODE MAIN ARGUMENT... */
static char place[108 - 16]; /* socket path, leaving space for a suffix */
static int server = -1;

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

__attribute__((noreturn)) static void run_here(void)
{
	if (server >= 0) close(server);
	list_descriptors();
	execvp(node[0], node);
	int error = errno;
	fprintf(stderr, "mesh: %s: %s\n", node[0], strerror(error));
	_exit(error == ENOENT ? 127 : 126);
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

/* The compiler command line of `mesh cc`, executed directly as a last resort. */
static char **compiler;

/* Sets `compiler`. Execs it directly if an argument is not UTF-8, as in some old projects' file names and macros. */
static void take_compiler(void)
{
	compiler = node + 3;
	while (*compiler != NULL && **compiler == '-') compiler += !strcmp(*compiler, "--image") && compiler[1] != NULL ? 2 : 1;
	for (char **word = compiler; *word != NULL; word++)
		if (!is_utf8(*word)) {
			node = compiler;
			run_here();
		}
	if (*compiler == NULL) compiler = NULL;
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
	const uint64_t facts[] = {file.st_dev, file.st_ino, (uint64_t)file.st_size, (uint64_t)file.st_mtim.tv_sec, (uint64_t)file.st_mtim.tv_nsec};
	mix(facts, sizeof facts);
}

/*
 * Returns whether a variable affects the whole process and so selects the server. Others are passed per command,
 * including PATH and the locale, which builds often change. FAKE and PSEUDO_ configure preloaded libraries such as
 * fakeroot.
 */
static int is_of_process(const char *variable)
{
	static const char *const beginnings[] = {"FAKE", "HOME=", "LD_", "NODE_", "OPENSSL_", "PSEUDO_", "SSL_", "TMPDIR=", "TZ=", "UV_"};
	/* cargo sets this for each target directory and build script. Compilers get the value of their own command. */
	if (compiler != NULL && !strncmp(variable, "LD_LIBRARY_PATH=", strlen("LD_LIBRARY_PATH="))) return 0;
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
	int is_own = runtime != NULL && runtime[0] == '/' && strlen(runtime) < sizeof directory - 8 && stat(runtime, &own) == 0 && own.st_uid == geteuid();
	if (is_own) snprintf(directory, sizeof directory, "%s/mesh", runtime);
	else snprintf(directory, sizeof directory, "/tmp/mesh-%u", geteuid());
	if (mkdir(directory, 0700) < 0 && errno != EEXIST) run_here();
	/* The directory must be owned by this user and inaccessible to others. */
	if (lstat(directory, &own) < 0 || !S_ISDIR(own.st_mode) || own.st_uid != geteuid() || (own.st_mode & 077) != 0) run_here();

	mix_file(node[1]);
	struct stat root = {0};
	if (stat("/", &root) < 0) run_here();
	gid_t groups[GROUPS_MAX];
	int count = getgroups(GROUPS_MAX, groups);
	mode_t mask = umask(0);
	umask(mask);
	const uint64_t facts[] = {root.st_dev, root.st_ino, mask, getuid(), getgid(), getegid(), (uint64_t)getpriority(PRIO_PROCESS, 0)};
	mix(facts, sizeof facts);
	for (int resource = 0; resource < RLIMIT_NLIMITS; resource++) {
		struct rlimit limit = {0};
		if (getrlimit(resource, &limit) == 0) mix(&limit, sizeof limit);
	}
	mix_text("/proc/self/cgroup");
	if (count > 0) mix(groups, (size_t)count * sizeof *groups);
	static const char *const namespaces[] = {"/proc/self/ns/net", "/proc/self/ns/mnt", "/proc/self/ns/pid", "/proc/self/ns/user"};
	for (size_t i = 0; i < sizeof namespaces / sizeof *namespaces; i++) {
		char name[64];
		ssize_t size = readlink(namespaces[i], name, sizeof name);
		if (size > 0) mix(name, (size_t)size);
	}
	for (char **variable = environ; *variable != NULL; variable++)
		if (is_of_process(*variable)) mix(*variable, strlen(*variable) + 1);
	if (snprintf(place, sizeof place, "%s/%016llx", directory, (unsigned long long)hash) >= (int)sizeof place) run_here();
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
 * removes stale `.used` files, which pile up under build tracers that create namespaces per command.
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
		if (ending == NULL || strcmp(ending, ".used") != 0) continue;
		if (fstatat(dirfd(names), entry->d_name, &file, 0) < 0 || time(NULL) - file.st_mtime < SOON_S) continue;
		unlinkat(dirfd(names), entry->d_name, 0);
	}
	closedir(names);
	return count < SERVERS_MAX;
}

/* Starts a server for later commands if worthwhile. Returns whether a server is starting. */
static int start_server(void)
{
	char program[4096];
	/* The extension is .ts in a checkout. */
	const char *end = strrchr(node[1], '/'), *extension = strrchr(node[1], '.');
	if (end == NULL || extension == NULL || snprintf(program, sizeof program, "%.*s/warm/warm-main%s", (int)(end - node[1]), node[1], extension) >= (int)sizeof program || access(program, R_OK) < 0) return 0;
	int is_soon = was_touched(at_place(".used"), SOON_S), is_free = has_room();
	int is_in_build = compiler != NULL && (getenv("MAKELEVEL") != NULL || getenv("MESH_BUILD") != NULL);
	if (!(is_soon || is_in_build) || !is_free) return 0;
	if (was_touched(at_place(".start"), START_S)) return 1;
	pid_t pid = fork();
	if (pid != 0) return pid > 0;
	int null = open("/dev/null", O_RDWR);
	for (int fd = 0; fd < 3; fd++) dup2(null, fd);
	if (syscall(NR_CLOSE_RANGE, 3u, ~0u, 0u) < 0) for (int fd = 3; fd < 1024; fd++) close(fd);
	if (setsid() < 0 || fork() != 0 || chdir("/") < 0) _exit(0);
	execl(node[0], node[0], "--max-semi-space-size=4", program, place, compiler == NULL ? "any" : "cc", (char *)NULL);
	_exit(126);
}

static int reach_server(void)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	strcpy(address.sun_path, place);
	struct ucred peer = {.uid = (uid_t)-1};
	socklen_t length = sizeof peer;
	return connect(server, (struct sockaddr *)&address, sizeof address) == 0 &&
		getsockopt(server, SOL_SOCKET, SO_PEERCRED, &peer, &length) == 0 && peer.uid == geteuid();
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
	snprintf(numbers, sizeof numbers, "%d %d %d %d", isatty(0), isatty(1), isatty(2), (int)getpid());
	char total[16];
	snprintf(total, sizeof total, "%d", count);
	const char *const first[] = {numbers, terminal, directory, total, NULL};
	const char *const *const lists[] = {first, (const char *const *)node + 2, (const char *const *)environ};
	for (int i = 0; i < 3; i++)
		for (const char *const *word = lists[i]; *word != NULL; word++) size += strlen(*word) + 1;
	char *bytes = malloc(size);
	if (bytes == NULL || size > UINT32_MAX) run_here();
	for (int i = 0; i < 3; i++)
		for (const char *const *word = lists[i]; *word != NULL; word++) at = (size_t)(stpcpy(bytes + at, *word) + 1 - bytes);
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

/* Reads exactly `size` bytes, or returns 0 at EOF. Signals are handled only while waiting. */
static int read_all(char *bytes, size_t size, const sigset_t *waiting)
{
	while (size > 0) {
		static const struct timespec patience = {.tv_sec = ANSWER_S};
		int ready = ppoll(&(struct pollfd){.fd = server, .events = POLLIN}, 1, unanswered == 0 ? NULL : &patience, waiting);
		if (ready == 0) die_by(unanswered);
		if (ready < 0) {
			if (errno != EINTR) return 0;
			pass_signals();
			continue;
		}
		ssize_t count = read(server, bytes, size);
		if (count <= 0) return 0;
		unanswered = 0;
		bytes += count;
		size -= (size_t)count;
	}
	return 1;
}

/* Reads the command line to exec from an `L` frame. */
static int take_program(size_t size, const sigset_t *waiting)
{
	size_t count = 0;
	char *words = malloc(size + 1);
	if (words == NULL || !read_all(words, size, waiting)) return 0;
	for (size_t at = 0; at < size; at++) count += words[at] == 0;
	node = calloc(count + 1, sizeof *node);
	if (node == NULL || count == 0) return 0;
	for (size_t i = 0; i < count; i++, words += strlen(words) + 1) node[i] = words;
	return 1;
}

static void relay(const sigset_t *waiting)
{
	static char bytes[64 * 1024];
	for (int has_begun = 0;;) {
		char head[HEAD_BYTES];
		uint32_t size;
		if (!read_all(head, sizeof head, waiting)) {
			if (!has_begun) return;
			if (compiler != NULL) {
				fprintf(stderr, "mesh cc: compiled here: the process that ran this command ended early\n");
				node = compiler;
				return;
			}
			fprintf(stderr, "mesh: the process that ran this command ended early; run it again with MESH_WARM=0\n");
			_exit(EXIT_UNAVAILABLE);
		}
		memcpy(&size, head + 1, sizeof size);
		if (head[0] == 'N' || (head[0] == 'L' && take_program(size, waiting))) return;
		if (head[0] == 'H' && take_program(size, waiting)) {
			fcntl(server, F_SETFD, 0);
			server = -1;
			return;
		}
		has_begun = 1;
		while (size > 0) {
			size_t part = size < sizeof bytes ? size : sizeof bytes;
			if (!read_all(bytes, part, waiting)) break;
			size -= (uint32_t)part;
			if (head[0] == '1' || head[0] == '2') write_output(head[0] - '0', bytes, part, waiting);
			else if (head[0] == 'X') _exit((unsigned char)bytes[0]);
			else if (head[0] == 'K') die_by(bytes[0]);
		}
	}
}

int main(int argc, char **argv)
{
	if (argc < 3) return 2;
	/* Open /dev/null on closed standard descriptors, so that the socket does not get one of them. */
	int null = open("/dev/null", O_RDWR);
	while (null >= 0 && null < 3) null = dup(null);
	close(null);
	node = argv + 1;
	if (argc > 4 && !strcmp(node[2], "cc")) take_compiler();
	const char *choice = getenv("MESH_WARM");
	if (choice != NULL && !strcmp(choice, "0")) run_here();
	find_place();
	server = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (server < 0) run_here();
	int is_there = reach_server();
	/* Compiles wait for a starting server. Otherwise each of make's parallel compiles would start its own Node. */
	int waits = !is_there && start_server() && compiler != NULL ? ARRIVAL_MS / LOOK_MS : 0;
	while (!is_there && waits-- > 0) {
		nanosleep(&(struct timespec){.tv_nsec = LOOK_MS * 1000000L}, NULL);
		is_there = reach_server();
	}
	if (!is_there) run_here();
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
	send_command();
	relay(&before);
	if (unanswered != 0) die_by(unanswered);
	/* The command needs its own process: restore the signal state and exec it. */
	signal(SIGPIPE, SIG_DFL);
	for (int i = 0; i < 4; i++) sigaction(numbers[i], &old[i], NULL);
	sigprocmask(SIG_SETMASK, &before, NULL);
	run_here();
}
