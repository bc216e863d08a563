/*
 * Runs one command in the server (resident-command-runner.ts); part of mesh-client.c.
 *
 * A frame has a type (1 byte), a length (u32, native byte order) and a payload. Client to server: `R` run a command
 * (NUL-terminated fields: tty flags, pid and repeat flag; terminal size; directory; argument count; arguments;
 * environment); `I` signal; `W` terminal size; `E` exit status of the child, and 1 after SIGINT.
 * Server to client: `A` acknowledgement or heartbeat; `N` the command needs its own process; `L` exec this program
 * (NUL-terminated arguments); `H` like `L`, but the program keeps the socket open; `1` stdout; `2` stderr; `X` exit
 * status; `K` die by this signal; `S` run a child (see `run_child`).
 */

#define HEAD_BYTES 5
/* The client exits if the server does not acknowledge a signal within this time. */
#define ANSWER_S 5
#define EXIT_NO_SPACE 73
#define EXIT_BROKEN_PIPE 141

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
/* The exit status of the build, once it has run, and whether SIGINT came meanwhile. */
static int child_status = -1, got_interrupt;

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
		/* A silent `mesh with` is suspended or waits for its terminal, and its build would not survive its end. */
		int is_limited = unanswered != 0 || (!is_served_by_build && (is_compile || is_build || !has_begun));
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
	else send_frame('E', (char[]){(char)child_status, (char)got_interrupt}, 2);
	char **program = relay(&before);
	if (unanswered != 0) die_by(unanswered);
	signal(SIGPIPE, SIG_DFL);
	for (int i = 0; i < 4; i++) sigaction(numbers[i], &old[i], NULL);
	sigprocmask(SIG_SETMASK, &before, NULL);
	return program;
}
