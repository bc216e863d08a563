/*
 * Runs one test of a project (ADR 63).
 *
 *   mesh-test run OUT PROGRAM [ARG]...   in a job: observes the test's system calls, and writes its result to OUT
 *   mesh-test start ID PROGRAM [ARG]...  on the client's machine: becomes the test
 *
 * `raise` and `times` repeat there the signal and the file times of a test that has run in a job. `unusual` finds
 * the files there whose attributes a job cannot have.
 *
 * `run` is a tracer. A seccomp filter stops the test at the calls that name a file, and at each call that is not known
 * to act in a sandbox as it does outside. Static programs and scripts are therefore observed like any other.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

/* job.ts writes the files in this directory of the image. */
#define OWN "/.mesh-test"
#define STDOUT_FILE "/build/work/stdout"
#define STDERR_FILE "/build/work/stderr"
#define GROUPS_MAX 256
#define PRINTED_BYTES_MAX (64L << 20)
/* How long the other processes of a test may outlive its first one. Newer versions of ctest read on for one second. */
#define LINGER_MS 900
#define EXIT_OWN_FAULT 125
#define COUNT_OF(array) (sizeof(array) / sizeof *(array))

/* How the harness has started the test on the client's machine. */
static struct {
	const char *cwd;
	long limit_ms;
	uint32_t uid, gid, groups[GROUPS_MAX];
	size_t group_count;
	mode_t umask;
	int merges_streams, has_input;
	/* Both end with NULL. The test may write below the roots. */
	char **roots, **env;
} spec;

/* Ends the test without a verdict. `what` is a key of DOUBTS in observation.ts. */
__attribute__((noreturn)) static void doubt(const char *what, const char *detail);

static void *allocate(size_t size)
{
	void *memory = calloc(1, size);
	if (memory == NULL) _exit(EXIT_OWN_FAULT);
	return memory;
}

static long now_ms(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* Returns NULL for a missing or empty file. */
static char *map_file(const char *path, struct stat *status)
{
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0) return NULL;
	char *text =
		fstat(fd, status) < 0 ? MAP_FAILED : mmap(NULL, (size_t)status->st_size, PROT_READ, MAP_PRIVATE, fd, 0);
	close(fd);
	return text == MAP_FAILED ? NULL : text;
}

/* clang-format off */
#include "process.c"
#include "paths.c"
#include "attributes.c"
#include "programs.c"
#include "file-calls.c"
#include "filter.c"
#include "result.c"
/* clang-format on */

/* The file has words that end in NUL: the numbers, the groups, the directory, the roots, an empty word, the variables.
 */
static void read_spec(void)
{
	struct stat status;
	char *at = map_file(OWN "/spec", &status);
	if (at == NULL) _exit(EXIT_OWN_FAULT);
	char *end = at + status.st_size, **words = allocate(((size_t)status.st_size + 1) * sizeof *words);
	for (size_t count = 0; at < end; at += strlen(at) + 1) words[count++] = at;
	sscanf(words[0], "%ld %u %u %u %d %d", &spec.limit_ms, &spec.uid, &spec.gid, &spec.umask, &spec.merges_streams,
		&spec.has_input);
	for (at = words[1]; *at != 0 && spec.group_count < GROUPS_MAX;)
		spec.groups[spec.group_count++] = (uint32_t)strtoul(at, &at, 10);
	spec.cwd = words[2];
	for (spec.env = spec.roots = words + 3; **spec.env != 0;) spec.env++;
	*spec.env++ = NULL;
	load_attributes(status.st_mtime);
	load_unsent();
	read_inherited();
}

/* Copies the test's pipes to files. A harness gives pipes, and `>/dev/stdout` would truncate a file. */
__attribute__((noreturn)) static void collect(int out, int err)
{
	static char bytes[65536];
	struct pollfd pipes[] = {{out, POLLIN, 0}, {err, POLLIN, 0}};
	const int files[] = {open(STDOUT_FILE, O_WRONLY), open(STDERR_FILE, O_WRONLY)};
	prctl(PR_SET_PDEATHSIG, SIGKILL);
	for (long total = 0; pipes[0].fd >= 0 || pipes[1].fd >= 0;) {
		if (poll(pipes, 2, -1) < 0) continue;
		for (int at = 0; at < 2; at++) {
			if (pipes[at].revents == 0) continue;
			ssize_t size = read(pipes[at].fd, bytes, sizeof bytes);
			if (size <= 0) pipes[at].fd = -1;
			else if ((total += size) > PRINTED_BYTES_MAX || write(files[at], bytes, (size_t)size) != size) _exit(1);
		}
	}
	_exit(0);
}

/* Waits for the tracer, and becomes the test. Only a failure returns. */
static void start_test(char **words, const int streams[3])
{
	for (int fd = 0; fd < 3; fd++) dup2(streams[fd], fd);
	umask(spec.umask);
	environ = spec.env;
	if (inherit() && chdir(spec.cwd) == 0 && raise(SIGSTOP) == 0 && install_filter()) execvp(words[0], words);
}

static void ignore(int signal)
{
	(void)signal;
}

/* Makes `waitpid` return at each interval. */
static void start_ticks(long interval_ms)
{
	const struct timeval interval = {interval_ms / 1000, interval_ms % 1000 * 1000};
	sigaction(SIGALRM, &(struct sigaction){.sa_handler = ignore}, NULL);
	setitimer(ITIMER_REAL, &(struct itimerval){interval, interval}, NULL);
}

/* A tick may only interrupt this wait. It would also abort an overlay's copy of a file that the tracer changes. */
static pid_t wait_for_any(int *status)
{
	sigset_t tick;
	sigemptyset(&tick);
	sigaddset(&tick, SIGALRM);
	sigprocmask(SIG_UNBLOCK, &tick, NULL);
	pid_t pid = waitpid(-1, status, __WALL);
	sigprocmask(SIG_BLOCK, &tick, NULL);
	return pid;
}

static void resume(pid_t pid, int status)
{
	int signal = WSTOPSIG(status), event = status >> 16, request = PTRACE_CONT;
	if (event == PTRACE_EVENT_SECCOMP) request = enter_call(pid) ? PTRACE_SYSCALL : PTRACE_CONT;
	else if (signal == (SIGTRAP | 0x80)) leave_call(pid);
	else if (event == PTRACE_EVENT_STOP && signal != SIGTRAP) request = PTRACE_LISTEN;
	int is_for_test = event == 0 && signal != (SIGTRAP | 0x80) && !(signal == SIGSYS && emulate_call(pid));
	ptrace(request, pid, 0, is_for_test ? signal : 0);
}

/* Traces all processes of the test until they have ended, and returns the status of the first. */
static int trace(pid_t test, pid_t collector)
{
	const int options = PTRACE_O_TRACESECCOMP | PTRACE_O_TRACESYSGOOD | PTRACE_O_TRACEFORK | PTRACE_O_TRACEVFORK |
		PTRACE_O_TRACECLONE | PTRACE_O_TRACEEXEC | PTRACE_O_EXITKILL;
	int status, of_test = 0, has_started = 0;
	if (waitpid(test, &status, WUNTRACED) < 0 || !WIFSTOPPED(status) || ptrace(PTRACE_SEIZE, test, 0, options) < 0)
		doubt("unobservable", "");
	kill(test, SIGCONT);
	start_ticks(100);
	for (long start_ms = now_ms(), end_ms = 0;;) {
		pid_t pid = wait_for_any(&status);
		if (pid < 0 && errno == ECHILD) break;
		if (end_ms > 0 && now_ms() - end_ms > LINGER_MS) doubt("process", "");
		if (end_ms == 0 && spec.limit_ms > 0 && now_ms() - start_ms > spec.limit_ms) doubt("time", "");
		check_unsent();
		if (pid < 0) continue;
		has_started |= status >> 16 == PTRACE_EVENT_EXEC;
		if (WIFSTOPPED(status)) resume(pid, status);
		else if (pid == collector && status != 0) doubt("size", "");
		else if (pid == test) of_test = status, end_ms = now_ms();
	}
	if (!has_started) doubt("unstarted", "");
	return of_test;
}

__attribute__((noreturn)) static void run(const char *out_path, char **words)
{
	int out[2], err[2], input[2];
	read_spec();
	chmod("/tmp", 01777);
	begin_result(out_path);
	if (pipe2(out, O_CLOEXEC) < 0 || pipe2(err, O_CLOEXEC) < 0) _exit(EXIT_OWN_FAULT);
	pid_t collector = fork();
	if (collector == 0) {
		close(out[1]), close(err[1]);
		collect(out[0], err[0]);
	}
	/* A test that takes this byte would have read the harness's standard input. */
	if (pipe2(input, O_CLOEXEC) < 0 || write(input[1], "\n", 1) != 1) _exit(EXIT_OWN_FAULT);
	close(input[1]);
	const int streams[] = {spec.has_input ? input[0] : open("/dev/null", O_RDWR | O_CLOEXEC), out[1],
		spec.merges_streams ? out[1] : err[1]};
	pid_t test = collector < 0 ? -1 : fork();
	if (test < 0) _exit(EXIT_OWN_FAULT);
	if (test == 0) {
		start_test(words, streams);
		_exit(EXIT_OWN_FAULT);
	}
	close(out[1]), close(err[1]);
	int status = trace(test, collector), unread = 0;
	if (ioctl(input[0], FIONREAD, &unread) < 0 || unread == 0) doubt("input", "");
	check_space();
	check_limits(status);
	if (WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL) doubt("killed", "");
	/* Some frameworks find the tracer there, and then raise SIGTRAP at a failed assertion. */
	if (status != 0 && has_read_own_status) doubt("debugger", "");
	end_result(status);
}

/* Ends this process as another one has ended. */
__attribute__((noreturn)) static void exit_like(int status)
{
	if (WIFSIGNALED(status)) {
		setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
		signal(WTERMSIG(status), SIG_DFL);
		raise(WTERMSIG(status));
	}
	_exit(WIFEXITED(status) ? WEXITSTATUS(status) : EXIT_OWN_FAULT);
}

/*
 * Replaces this process, so the test is the harness's own child. A test that cannot start must fail even if it is
 * expected to fail. Under ctest only a signal does that, and under meson only the code of a hard error.
 */
__attribute__((noreturn)) static void start(const char *id, char **words)
{
	/* meson does not give a file of an unknown format to the shell, whereas ctest does. */
	if (!strcmp(id, "any") && strchr(words[0], '/') != NULL) execv(words[0], words);
	else execvp(words[0], words);
	perror(words[0]);
	if (!strcmp(id, "any")) _exit(99);
	exit_like(SIGABRT);
}

/* Reads lines of `TIME PATH`. Node cannot set a time to the nanosecond. */
static int set_times(void)
{
	char path[PATH_MAX];
	for (long ns; scanf("%ld %4095[^\n]", &ns, path) == 2;) {
		const struct timespec times[] = {{0, UTIME_OMIT}, {ns / NS_PER_SECOND, ns % NS_PER_SECOND}};
		if (utimensat(AT_FDCWD, path, times, AT_SYMLINK_NOFOLLOW) < 0) return 1;
	}
	return 0;
}

int main(int count, char **words)
{
	if (count > 3 && !strcmp(words[1], "run")) run(words[2], words + 3);
	if (count > 3 && !strcmp(words[1], "start")) start(words[2], words + 3);
	if (count == 2 && !strcmp(words[1], "times")) return set_times();
	if (count == 2 && !strcmp(words[1], "unusual")) return print_unusual();
	/* Repeats the signal that has ended a test on a worker. */
	if (count == 3 && !strcmp(words[1], "raise")) exit_like(atoi(words[2]) & 0x7f);
	return 2;
}
