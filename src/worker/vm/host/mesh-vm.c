/*
 * mesh-vm: runs one virtual machine, as the builder of an ordinary sandbox. It starts QEMU, serves /build/share to the
 * guest, passes on what the build prints, and unpacks the outputs below /build. So a guest that breaks out of QEMU, or
 * into this program, has the rights of a hermetic build and no more.
 *
 *   mesh-vm OPTION VALUE … -- STEP VALUE … -- QEMU ARGUMENT …
 *
 *   memory BYTES       of the guest
 *   cpu N              a CPU of the host that QEMU may use; repeated for each, or left out for all
 *   restore FILE       the memory that it begins with
 *   save FILE          where its memory goes after the last step
 *   disk BYTES         the size of its disk; without one the machine ends after the last step
 *   mke2fs PROGRAM     formats the disk
 *   disk-limit BYTES   the most that it may send back
 *   owner N            the user of the build in the guest
 *   patience SECONDS   a guest that is silent for longer hangs
 *   counter yes        the last argument is the command line of an emulated x86 kernel
 *   shell yes          the build reads stdin, and errors go to stderr
 *
 * The steps are those of qemu.c. The exit code is that of the build, and REPORT_FILE has the details: `failed MESSAGE`
 * for an error of this machine, `qemu MESSAGE` where QEMU has refused to run, `broke MESSAGE` where the guest has
 * crashed or misbehaved, `full` where it has sent too much, `guest LINE` for each line of its own report, and `done`
 * after its outputs.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/fuse.h>
#include <linux/virtio_config.h>
#include <linux/virtio_ring.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/random.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <termios.h>
#include <time.h>
#include <unistd.h>

#define SHARE "/build/share"
/* The sandbox's credentials directory, which is also exported in the share. */
#define CREDENTIALS "/build/credentials"
#define REPORT_FILE "/build/home/.mesh-vm-report"
/* The executor makes this file when the build has reached a limit. */
#define STOP_FILE "/build/home/.mesh-stop"
#define STOP_PATIENCE_SECONDS 5
#define GUEST_LINES_MAX 32
#define CONSOLE_LINES_MAX 60

/* Kills the VM and exits, blaming the guest. */
__attribute__((noreturn)) static void give_up(const char *what);

#include "../channels.h"
#include "../../sandbox/report.h"
#include "qemu.c"
#include "vhost-user.c"
#include "output-stream.c"
#include "file-server.c"

static struct {
	uint64_t memory_bytes, disk_bytes, disk_limit_bytes, owner, patience_seconds;
	char *restore, *save, *mke2fs;
	int tells_counter, is_shell;
	cpu_set_t cpus;
} options;

static pid_t qemu;
static struct text console, monitor;
static struct stream outputs;
static struct termios terminal;
static int is_raw, must_stop, exit_code = 125;
/* The guest's silence, counted in our own timer ticks so that time spent frozen is excluded. */
static unsigned silent_beats;
/* The read of stdin that waits for input; its size is 0 for none. */
static struct {
	struct request request;
	uint64_t unique;
	size_t size;
} reading;

/* ---- shutdown ---- */

static void end_machine(void)
{
	if (qemu > 0) kill(qemu, SIGKILL), waitpid(qemu, NULL, 0);
	if (is_raw) tcsetattr(STDIN_FILENO, TCSADRAIN, &terminal);
	qemu = is_raw = 0;
}

static void print_console(void)
{
	while (console.fd >= 0 && poll(&(struct pollfd){.fd = console.fd, .events = POLLIN}, 1, 0) > 0) read_text(&console);
	const char *from = console.bytes + console.length;
	for (int lines = 0; from > console.bytes && (from[-1] != '\n' || lines++ < CONSOLE_LINES_MAX);) from--;
	if (*from != 0)
		fprintf(stderr, "\nconsole of the virtual machine:\n%s%s", from,
			console.bytes[console.length - 1] == '\n' ? "" : "\n");
}

/* Prints the report's errors for an interactive shell, where no daemon reads the report. */
static void print_errors(void)
{
	char line[8192];
	FILE *report = options.is_shell ? fopen(REPORT_FILE, "re") : NULL;
	while (report != NULL && fgets(line, sizeof line, report) != NULL) {
		const char *said = strncmp(line, "guest ", 6) ? line : line + 6;
		if (!strncmp(said, "broke ", 6)) fprintf(stderr, "mesh: the virtual machine %s", said + 6);
		else if (!strncmp(said, "failed ", 7) || !strncmp(said, "builder ", 8) || !strncmp(said, "qemu ", 5))
			fprintf(stderr, "mesh: %s", strchr(said, ' ') + 1);
	}
}

static void end_with_console(void)
{
	end_machine();
	print_console();
	print_errors();
}

static void give_up(const char *what)
{
	tell("broke", "%s", what);
	end_with_console();
	_exit(125);
}

/* Reports why QEMU exited unexpectedly. Its exit code is 0 even after a guest panic. */
__attribute__((noreturn)) static void explain_exit(void)
{
	int status;
	check(waitpid(qemu, &status, 0), "wait for QEMU");
	qemu = 0;
	if (WIFSIGNALED(status)) fail("QEMU was ended by signal %d", WTERMSIG(status));
	if (strstr(monitor.bytes, "host-signal") != NULL) fail("QEMU was ended by a signal");
	if (WEXITSTATUS(status) == 0)
		give_up(strstr(console.bytes, "Kernel panic") != NULL ? "had a kernel panic"
															  : "stopped before its build had ended");
	const char *said = strstr(console.bytes, "qemu");
	if (said == NULL) said = console.bytes;
	tell("qemu", "QEMU exited with %d: %.*s", WEXITSTATUS(status), (int)strcspn(said, "\n"), said);
	end_with_console();
	_exit(125);
}

/* ---- channels ---- */

static void read_channel(enum channel channel, const struct request *request, uint64_t unique, size_t size)
{
	if (channel == STDIN && options.is_shell && reading.size == 0 && size > 0) {
		reading.request = *request;
		reading.unique = unique;
		reading.size = size;
		return;
	}
	if (channel != ORDERS) return answer(request, unique, 0, NULL, 0);
	silent_beats = 0;
	struct timespec now;
	struct winsize window = {0};
	clock_gettime(CLOCK_REALTIME, &now);
	if (is_raw && (ioctl(STDIN_FILENO, TIOCGWINSZ, &window) < 0 || window.ws_row == 0))
		window = (struct winsize){.ws_row = 24, .ws_col = 80};
	struct orders orders = {
		now.tv_sec, now.tv_nsec, {0}, (uint16_t)must_stop, (uint16_t)options.is_shell, window.ws_row, window.ws_col};
	check(getrandom(orders.seed, sizeof orders.seed, 0), "get random bytes");
	answer(request, unique, 0, &orders, MIN(size, sizeof orders));
}

static void pass_stdin(void)
{
	char bytes[16 * 1024];
	ssize_t count = read(STDIN_FILENO, bytes, MIN(reading.size, sizeof bytes));
	reading.size = 0;
	answer(&reading.request, reading.unique, 0, bytes, count < 0 ? 0 : (size_t)count);
}

/* Writes the build's output. Drops it after a stop request, since the executor may no longer be reading. */
static void print_bytes(int fd, const unsigned char *bytes, size_t count)
{
	while (count > 0 && !must_stop) {
		ssize_t written = write(fd, bytes, count);
		if (written < 0 && errno != EAGAIN) return;
		if (written < 0) poll(&(struct pollfd){.fd = fd, .events = POLLOUT}, 1, -1);
		else bytes += written, count -= (size_t)written;
	}
}

static void take_report(const unsigned char *bytes, size_t count)
{
	static unsigned line_count;
	char line[4096];
	snprintf(line, sizeof line, "%.*s", (int)(count > 0 && bytes[count - 1] == '\n' ? count - 1 : count), bytes);
	if (++line_count > GUEST_LINES_MAX) give_up("sent a report that is too long");
	if (sscanf(line, "signalled %d", &exit_code) == 1) exit_code += 128;
	else sscanf(line, "exited %d", &exit_code);
	tell("guest", "%s", line);
}

static void write_channel(enum channel channel, const unsigned char *bytes, size_t count)
{
	silent_beats = 0;
	if (channel == STDOUT || channel == STDERR)
		print_bytes(channel == STDOUT ? STDOUT_FILENO : STDERR_FILENO, bytes, count);
	else if (channel == REPORT) take_report(bytes, count);
	else if (channel == OUTPUTS) take_stream(&outputs, bytes, count);
}

/* ---- the loop ---- */

static void beat(void)
{
	static uint64_t due_ms;
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	uint64_t now_ms = (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
	if (now_ms < due_ms) return;
	due_ms = now_ms + BEAT_MS;
	must_stop |= !options.is_shell && access(STOP_FILE, F_OK) == 0;
	unsigned patience = must_stop ? STOP_PATIENCE_SECONDS : (unsigned)options.patience_seconds;
	if (++silent_beats <= patience * 1000 / BEAT_MS) return;
	char what[64];
	snprintf(what, sizeof what, "hung: it did not answer for %u s", patience);
	give_up(what);
}

/* Serves a bounded batch, so that a busy guest cannot starve other work. Returns whether more may be pending. */
static int serve_queue(struct queue *queue)
{
	static struct request request;
	for (unsigned i = 0; i < QUEUE_SIZE_MAX; i++) {
		if (!next_request(queue, &request)) return 0;
		serve(&request);
	}
	return 1;
}

/* Returns when the guest has sent its outputs, or, for one without a disk, after the last step. */
static void run_machine(struct script script, int share_socket)
{
	enum { CONSOLE, MONITOR, SOCKET, INPUT, KICKS, WATCHED_COUNT = KICKS + QUEUE_COUNT };
	for (int is_busy = 0; outputs.state == STREAM_OPEN; beat()) {
		if (follow_script(&script, &monitor, &console) && options.disk_bytes == 0) return;
		if (console.fd < 0 && monitor.fd < 0) explain_exit();
		int fds[WATCHED_COUNT] = {console.fd, monitor.fd, share_socket, reading.size > 0 ? STDIN_FILENO : -1,
			device.queues[0].kick, device.queues[1].kick};
		struct pollfd watched[WATCHED_COUNT];
		for (int i = 0; i < WATCHED_COUNT; i++) watched[i] = (struct pollfd){.fd = fds[i], .events = POLLIN};
		if (poll(watched, WATCHED_COUNT, is_busy ? 0 : BEAT_MS) < 0) continue;
		if (watched[CONSOLE].revents) read_text(&console);
		if (watched[MONITOR].revents) read_text(&monitor);
		/* QEMU has set a queue up completely before the guest can use it, so its messages come first. */
		if (watched[SOCKET].revents) {
			/* Interrupt a pending read, because its memory may be remapped. */
			if (reading.size > 0) answer(&reading.request, reading.unique, EINTR, NULL, reading.size = 0);
			if (!take_vhost_message(share_socket)) share_socket = -1;
			continue;
		}
		if (watched[INPUT].revents) pass_stdin();
		int was_busy = is_busy;
		is_busy = 0;
		for (int i = 0; i < QUEUE_COUNT; i++) {
			eventfd_t count;
			if (watched[KICKS + i].revents) eventfd_read(device.queues[i].kick, &count);
			if (watched[KICKS + i].revents || was_busy) is_busy |= serve_queue(&device.queues[i]);
		}
	}
}

/* Terminates a list of argument pairs at the next `--`, and returns the arguments after it. */
static char **cut_pairs(char **words)
{
	while (words[0] != NULL && words[1] != NULL && strcmp(words[0], "--")) words += 2;
	if (words[0] == NULL || words[1] == NULL) fail("the arguments of mesh-vm are not complete");
	words[0] = NULL;
	return words + 1;
}

static void read_options(char **words)
{
	for (; words[0] != NULL; words += 2) {
		uint64_t number = strtoull(words[1], NULL, 10);
		if (!strcmp(words[0], "memory")) options.memory_bytes = number;
		else if (!strcmp(words[0], "cpu")) CPU_SET(number, &options.cpus);
		else if (!strcmp(words[0], "restore")) options.restore = words[1];
		else if (!strcmp(words[0], "save")) options.save = words[1];
		else if (!strcmp(words[0], "disk")) options.disk_bytes = number;
		else if (!strcmp(words[0], "mke2fs")) options.mke2fs = words[1];
		else if (!strcmp(words[0], "disk-limit")) options.disk_limit_bytes = number;
		else if (!strcmp(words[0], "owner")) options.owner = number;
		else if (!strcmp(words[0], "patience")) options.patience_seconds = number;
		else if (!strcmp(words[0], "counter")) options.tells_counter = 1;
		else if (!strcmp(words[0], "shell")) options.is_shell = 1;
		else fail("unknown option \"%s\" of mesh-vm", words[0]);
	}
}

static void make_terminal_raw(void)
{
	if (!options.is_shell || !isatty(STDOUT_FILENO) || tcgetattr(STDIN_FILENO, &terminal) < 0) return;
	struct termios raw = terminal;
	cfmakeraw(&raw);
	is_raw = tcsetattr(STDIN_FILENO, TCSADRAIN, &raw) == 0;
}

/* Returns the socket of the shared file system. */
static int start_machine(char **command)
{
	int output[2], status = 0;
	check(pipe2(output, O_CLOEXEC), "make a pipe");
	console.fd = output[0];
	pid_t formatting = options.disk_bytes == 0 ? 0 : make_disk(options.disk_bytes, options.mke2fs, output[1]);
	make_memory(options.memory_bytes, options.restore);
	char **last = command;
	while (last[1] != NULL) last++;
	if (options.tells_counter)
		check(asprintf(last, "%s tsc_early_khz=%lu", *last, counter_khz()), "make the command line of the kernel");
	monitor.fd = socket_for_qemu(MONITOR_FD);
	int share_socket = socket_for_qemu(SHARE_FD);
	if (CPU_COUNT(&options.cpus) > 0)
		check(sched_setaffinity(0, sizeof options.cpus, &options.cpus), "choose the CPUs of QEMU");
	qemu = start_program(command, output[1]);
	close(output[1]);
	close(MONITOR_FD);
	close(SHARE_FD);
	if (formatting > 0) check(waitpid(formatting, &status, 0), "wait for mke2fs");
	if (status != 0) fail("%s could not format the disk of the guest", options.mke2fs);
	return share_socket;
}

int main(int count, char **arguments)
{
	int report_fd = open(REPORT_FILE, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644);
	if (count < 2 || report_fd < 0 || (report_fd != STATUS_FD && dup3(report_fd, STATUS_FD, O_CLOEXEC) < 0)) return 125;
	on_failure(end_with_console);
	signal(SIGPIPE, SIG_IGN);
	umask(022);
	char **steps = cut_pairs(arguments + 1), **command = cut_pairs(steps);
	read_options(arguments + 1);
	open_share((uint32_t)options.owner);
	open_stream(&outputs, "/build", options.disk_limit_bytes);
	int share_socket = start_machine(command);
	make_terminal_raw();
	run_machine((struct script){.step = steps}, share_socket);
	if (outputs.state == STREAM_MALFORMED) give_up("sent malformed outputs");
	end_machine();
	if (options.save != NULL) save_memory(options.memory_bytes, options.save);
	tell(outputs.state == STREAM_TOO_LARGE ? "full" : "done", "%s", "");
	print_errors();
	return options.disk_bytes == 0 ? 0 : exit_code;
}
