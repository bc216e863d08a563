/*
 * A runner: the init of a sandbox that runs compiles of another worker's build, one at a time (ADR 74). Its root is the
 * mirror, a directory that the daemon fills with that build's files as they are needed.
 *
 * The daemon sends these messages (runner-channel.c):
 *
 *   run UMASK IS_TERMINAL CWD PROGRAM ARGUMENT_COUNT ARGUMENT... VARIABLE...
 *   forget PATH...        the earlier answers for these paths are no longer valid
 *
 * The runner sends these, and waits for the answer to the first three, which may also be `no`:
 *
 *   look PATH             the answer is an ID once the mirror is right at PATH, or `input` for a store object
 *   list PATH             the answer is `ok` once the mirror has all entries of this directory
 *   write PATH            the answer is `ok` if the compile may change this file
 *   ended STATUS CPU_MS PROGRAM_COUNT HAS_EARLY_MESSAGES ID_COUNT, then the IDs (u32) and its standard error
 *   works CPU_MS          the CPU time of the compile's present processes
 *   stopped REASON DETAIL
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "runner.h"
#include "log-terminal.h"
#include "mesh-filter.h"
#include "report.h"
#include "runner-calls.h"
#include "runner-channel.h"
#include "runner-paths.h"
#include "system-calls.h"

#define STDERR_BYTES_MAX (1024u * 1024)
/* Interval between the reports of a compile's CPU time. */
#define PROGRESS_MS 250

struct compile {
	const struct spec *spec;
	mode_t umask;
	char *cwd, *program, **argv, **env;
	int output; /* a file for its standard output */
	int errors[2]; /* a pipe or a terminal */
	int started[2]; /* a pipe, on which the child sends the number of `listener` */
	int listener, process;
	struct buffer messages;
	int has_early_messages;
};

int connect_runner(const struct spec *spec)
{
	/* The path of a socket has at most 107 bytes. */
	int directory = open(spec->runner, O_PATH | O_DIRECTORY | O_CLOEXEC);
	check(directory, "open %s", spec->runner);
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	snprintf(address.sun_path, sizeof address.sun_path, "/proc/self/fd/%d/socket", directory);
	int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	check(fd, "open a socket");
	check(connect(fd, (struct sockaddr *)&address, sizeof address), "connect to the daemon");
	close(directory);
	return fd;
}

/* The child shares the runner's descriptors until it has made the listener, so that both have it. */
static int start_compile(void *argument)
{
	const struct compile *compile = argument;
	if (compile->spec->daemon != NO_DAEMON) personality(PER_LINUX | ADDR_NO_RANDOMIZE);
	prctl(PR_SET_DUMPABLE, 1, 0, 0, 0); /* the runner reads the paths of its calls */
	/* Where memory runs out, this dies before the lender's own builds. */
	write_file("/proc/self/oom_score_adj", "1000");
	umask(compile->umask);
	/* A compile that reads its standard input fails. */
	int input = open("/dev/null", O_WRONLY | O_CLOEXEC);
	int listener = input < 0 || chdir(compile->cwd) < 0 ? -1 : (apply_filter(compile->spec), report_calls());
	int is_placed = dup2(input, STDIN_FILENO) >= 0 && close(input) == 0 && unshare(CLONE_FILES) == 0 &&
		dup2(compile->output, STDOUT_FILENO) >= 0 && dup2(compile->errors[1], STDERR_FILENO) >= 0;
	if (write(compile->started[1], &listener, sizeof listener) < 0 || listener < 0 || !is_placed) _exit(127);
	execve(compile->program, compile->argv, compile->env);
	_exit(127);
}

/* Takes the words of `run`, whose buffer the next message would overwrite. */
static char **take_words(struct runner *runner, char *word)
{
	size_t count = 0;
	char **words = calloc(runner->received.size + 2, sizeof *words);
	if (words == NULL) fail("no memory for a compile");
	for (; word != NULL; word = word_after(runner, word)) words[count++] = word;
	size_t argument_count = count < 6 ? 0 : strtoul(words[5], NULL, 10);
	if (argument_count == 0 || argument_count > count - 6 || strcmp(words[0], "run")) fail("a malformed order");
	memmove(words + 5, words + 6, argument_count * sizeof *words);
	words[5 + argument_count] = NULL;
	runner->received = (struct buffer){0};
	return words;
}

/* Returns the CPU time of all processes in this PID namespace but the runner. */
static long long cpu_ns_of_compile(void)
{
	long long sum = 0;
	DIR *processes = opendir("/proc");
	for (const struct dirent *entry; processes != NULL && (entry = readdir(processes)) != NULL;) {
		clockid_t clock;
		struct timespec time;
		pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);
		if (pid > 1 && clock_getcpuclockid(pid, &clock) == 0 && clock_gettime(clock, &time) == 0)
			sum += time.tv_sec * 1000000000LL + time.tv_nsec;
	}
	if (processes != NULL) closedir(processes);
	return sum;
}

static int read_messages(struct runner *runner, struct compile *compile)
{
	char bytes[16 * 1024];
	ssize_t count = read(compile->errors[0], bytes, sizeof bytes);
	if (count <= 0) return 0;
	append(&compile->messages, bytes, (size_t)count);
	if (compile->messages.size > STDERR_BYTES_MAX) stop_compile(runner, "unsupported", "it prints very much");
	return 1;
}

static void pass_call(struct runner *runner, struct compile *compile)
{
	runner->is_starting_compiler = 0;
	uint64_t id = observe_call(runner, compile->listener);
	if (runner->is_starting_compiler) {
		while (read_messages(runner, compile)) continue;
		compile->has_early_messages = compile->messages.size > 0;
	}
	let_call_go_on(compile->listener, id);
}

static void observe_until_exit(struct runner *runner, struct compile *compile)
{
	struct pollfd events[] = {{.fd = compile->listener, .events = POLLIN}, {.fd = compile->errors[0], .events = POLLIN},
		{.fd = compile->process, .events = POLLIN}};
	for (int64_t due_ms = now_ms() + PROGRESS_MS; events[2].revents == 0;) {
		int count = poll(events, 3, PROGRESS_MS);
		if (now_ms() >= due_ms) {
			add_word(runner, "works");
			add_word(runner, "%lld", cpu_ns_of_compile() / 1000000);
			send_message(runner, NULL, 0);
			due_ms = now_ms() + PROGRESS_MS;
		}
		if (count <= 0) continue;
		if (events[0].revents & POLLIN) pass_call(runner, compile);
		else if (events[0].revents != 0) events[0].fd = -1;
		if (events[1].revents != 0) read_messages(runner, compile);
	}
}

static void run_and_report(struct runner *runner, struct compile *compile)
{
	static _Alignas(16) char stack[256 * 1024];
	runner->directory = resolve_path(runner, runner->root, compile->cwd, FOLLOWED);
	if (runner->directory == NULL || runner->directory->type != S_IFDIR)
		stop_compile(runner, "unsupported", "its working directory is gone");
	pid_t pid = clone(start_compile, stack + sizeof stack, CLONE_FILES | SIGCHLD, compile);
	check(pid, "fork");
	check(compile->process = (int)syscall(NR_PIDFD_OPEN, pid, 0u), "watch a compile");
	struct pollfd start[] = {{.fd = compile->started[0], .events = POLLIN}, {.fd = compile->process, .events = POLLIN}};
	check(poll(start, 2, -1), "wait for a compile");
	if (start[0].revents == 0 || read(compile->started[0], &compile->listener, sizeof(int)) < 0 ||
		compile->listener < 0)
		fail("the system calls of a compile cannot be observed (needs Linux 5.5, and no other seccomp listener)");
	observe_until_exit(runner, compile);
	int status;
	struct rusage usage;
	check(wait4(pid, &status, 0, &usage), "wait for a compile");
	if (kill(-1, 0) == 0) stop_compile(runner, "unsupported", "it leaves a process behind");
	while (read_messages(runner, compile)) continue;
	if (lseek(compile->output, 0, SEEK_END) != 0) stop_compile(runner, "unsupported", "it prints to standard output");
	add_word(runner, "ended");
	add_word(runner, "%d", status);
	add_word(runner, "%lld", cpu_ms(&usage));
	add_word(runner, "%d", runner->program_count);
	add_word(runner, "%d", compile->has_early_messages);
	add_word(runner, "%zu", runner->seen.size / sizeof(unsigned));
	append(&runner->seen, compile->messages.bytes, compile->messages.size);
	send_message(runner, runner->seen.bytes, runner->seen.size);
}

/* Nothing of a stopped compile runs once the daemon has heard of it. */
static void run_or_stop(struct runner *runner, struct compile *compile)
{
	if (setjmp(runner->stop) == 0) {
		run_and_report(runner, compile);
		return;
	}
	kill(-1, SIGKILL);
	while (waitpid(-1, NULL, __WALL) > 0 || errno == EINTR) continue;
	for (char bytes[4096]; read(compile->errors[0], bytes, sizeof bytes) > 0;) continue;
	add_word(runner, "stopped");
	add_word(runner, "%s", runner->reason);
	add_word(runner, "%s", runner->detail);
	send_message(runner, NULL, 0);
}

void run_compiles(const struct spec *spec)
{
	static struct runner state;
	struct runner *runner = &state;
	runner->daemon = spec->runner_socket;
	clear_paths(runner);
	sigset_t none;
	sigemptyset(&none);
	sigprocmask(SIG_SETMASK, &none, NULL);
	struct log_terminal terminal = open_log_terminal(spec);
	int errors[2];
	struct compile compile = {.spec = spec};
	check(pipe2(errors, O_CLOEXEC) | pipe2(compile.started, O_CLOEXEC), "make a pipe");
	check(fcntl(errors[0], F_SETFL, O_NONBLOCK), "make a pipe");
	for (;;) {
		char **words = take_words(runner, next_order(runner));
		int is_terminal = !strcmp(words[2], "1");
		if (is_terminal && terminal.reader < 0) fail("this kernel has no terminals");
		compile.umask = (mode_t)strtoul(words[1], NULL, 10);
		compile.errors[0] = is_terminal ? terminal.reader : errors[0];
		compile.errors[1] = is_terminal ? terminal.builder : errors[1];
		compile.cwd = words[3];
		compile.program = words[4];
		for (compile.env = compile.argv = words + 5; *compile.env++ != NULL;) continue;
		compile.listener = compile.process = -1;
		compile.messages.size = runner->seen.size = 0;
		check(compile.output = memfd_create("stdout", MFD_CLOEXEC), "make a file for the output");
		if (runner->path_count > 4 * PATH_TABLE_SIZE) clear_paths(runner);
		runner->number++;
		runner->program_count = compile.has_early_messages = 0;
		run_or_stop(runner, &compile);
		close(compile.output);
		close(compile.listener);
		close(compile.process);
		free(words[0]);
		free(words);
	}
}
