/*
 * Ends a paused compiler as if it had succeeded, after another worker has done its work (ADR 74).
 *
 * The drivers of gcc and clang answer SIGTERM by deleting their temporary files and raising the signal again. The
 * spawner traces the process, so it holds it at that second signal. When the outputs are in place, it points the
 * process at an instruction that exits with 0.
 */
#define _GNU_SOURCE
#include <elf.h>
#include <errno.h>
#include <grp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <unistd.h>

#include "takeover.h"
#include "system-calls.h"

#if defined(__x86_64__) || defined(__aarch64__)

/* With `is_trial`, changes nothing. Returns 0 if it is not possible, as for a process with 32 bits. */
static int aim_at_exit(pid_t thread, int is_trial)
{
	struct user_regs_struct registers;
	struct iovec vector = {&registers, sizeof registers};
	if (ptrace(PTRACE_GETREGSET, thread, (void *)NT_PRSTATUS, &vector) < 0 || vector.iov_len != sizeof registers)
		return 0;
#ifdef __x86_64__
	uintptr_t instruction = 0x050f; /* syscall */
	uintptr_t at = registers.rip = registers.rip & ~7ull;
	registers.orig_rax = ~0ull; /* no interrupted call is restarted */
	registers.rax = SYS_exit_group;
	registers.rdi = 0;
#else
	uintptr_t instruction = 0xd4000001; /* svc #0 */
	/* The kernel restarts an interrupted call unless the address has changed. */
	uintptr_t at = registers.pc = (registers.pc & ~7ull) ^ 8;
	registers.regs[8] = SYS_exit_group;
	registers.regs[0] = 0;
#endif
	if (is_trial) {
		errno = 0;
		long word = ptrace(PTRACE_PEEKTEXT, thread, (void *)at, NULL);
		return errno == 0 && ptrace(PTRACE_POKETEXT, thread, (void *)at, (void *)word) == 0;
	}
	uint64_t all_signals = ~0ull;
	return ptrace(PTRACE_POKETEXT, thread, (void *)at, (void *)instruction) == 0 &&
		ptrace(PTRACE_SETSIGMASK, thread, (void *)sizeof all_signals, &all_signals) == 0 &&
		ptrace(PTRACE_SETREGSET, thread, (void *)NT_PRSTATUS, &vector) == 0;
}

#else

static int aim_at_exit(pid_t thread, int is_trial)
{
	(void)thread, (void)is_trial;
	return 0;
}

#endif

static struct takeover *takeover_of(struct takeovers *takeovers, pid_t id)
{
	for (struct takeover *it = takeovers->all; it < takeovers->all + takeovers->count; it++)
		if (it->process == id || (it->step == PRINTING && it->printer == id)) return it;
	return NULL;
}

static void forget(struct takeovers *takeovers, struct takeover *it)
{
	if (it->stderr_fd >= 0) close(it->stderr_fd);
	*it = takeovers->all[--takeovers->count];
}

static int copy_stderr_of(pid_t process)
{
	int handle = (int)syscall(NR_PIDFD_OPEN, process, 0u);
	if (handle < 0) return -1;
	int fd = (int)syscall(NR_PIDFD_GETFD, handle, STDERR_FILENO, 0u);
	close(handle);
	return fd;
}

static void answer_if_stopped(struct takeovers *takeovers, struct takeover *it)
{
	int stopped = has_stopped(takeovers->pauses, it->process);
	if (stopped == 0) return;
	int is_taken = stopped > 0 && aim_at_exit(it->process, 1) &&
		(!it->needs_stderr || (it->stderr_fd = copy_stderr_of(it->process)) >= 0);
	answer(takeovers->answers, "taken %d %d", it->process, is_taken);
	if (is_taken) it->step = STOPPED;
	else forget(takeovers, it);
}

void take_process(struct takeovers *takeovers, pid_t process, uint64_t start_ticks, int needs_stderr)
{
	if (takeovers->count == TAKEOVERS_MAX || takeover_of(takeovers, process) != NULL ||
		!pause_process(takeovers->pauses, process, start_ticks)) {
		answer(takeovers->answers, "taken %d 0", process);
		return;
	}
	struct takeover *it = &takeovers->all[takeovers->count++];
	*it = (struct takeover){.process = process, .step = STOPPING, .needs_stderr = needs_stderr, .stderr_fd = -1};
	answer_if_stopped(takeovers, it);
}

int release_process(struct takeovers *takeovers, pid_t process)
{
	struct takeover *it = takeover_of(takeovers, process);
	if (it == NULL) return 1;
	if (it->step > STOPPED) return 0;
	if (it->step == STOPPING) answer(takeovers->answers, "taken %d 0", process);
	forget(takeovers, it);
	return 1;
}

void tidy_process(struct takeovers *takeovers, pid_t process)
{
	struct takeover *it = takeover_of(takeovers, process);
	if (it == NULL || it->step != STOPPED) {
		answer(takeovers->answers, "tidied %d 0", process);
		return;
	}
	it->step = TIDYING;
	/* Both fail only for a process that has been killed, whose exit is heard next. */
	syscall(SYS_tgkill, process, process, SIGTERM);
	ptrace(PTRACE_CONT, process, NULL, NULL);
}

static void hear_stop_while_tidying(struct takeovers *takeovers, struct takeover *it, int status)
{
	int signal = status >> 16 == 0 ? WSTOPSIG(status) : 0;
	if (signal == SIGTERM && it->has_had_signal) {
		it->step = TIDIED;
		answer(takeovers->answers, "tidied %d 1", it->process);
		return;
	}
	it->has_had_signal |= signal == SIGTERM;
	/* A fault would repeat. Any other signal has come too late to matter. */
	int is_passed = signal == SIGTERM || signal == SIGSEGV || signal == SIGBUS || signal == SIGILL || signal == SIGFPE;
	ptrace(PTRACE_CONT, it->process, NULL, (void *)(intptr_t)(is_passed ? signal : 0));
}

static void let_exit(struct takeovers *takeovers, struct takeover *it)
{
	int is_ended = aim_at_exit(it->process, 0) && ptrace(PTRACE_CONT, it->process, NULL, NULL) == 0;
	answer(takeovers->answers, "replaced %d %d", it->process, is_ended);
	if (is_ended) forget_thread_of(takeovers->pauses, it->process);
	forget(takeovers, it);
}

/* Runs in a child, since the reader of a pipe may take its time. Like a compiler, it ignores a failed write. */
__attribute__((noreturn)) static void print(int fd, uid_t uid, gid_t gid, const char *hex)
{
	if (dup2(fd, STDERR_FILENO) < 0) _exit(1);
	close_from(STDERR_FILENO + 1);
	if (uid != geteuid() && (setgroups(0, NULL) < 0 || setresgid(gid, gid, gid) < 0 || setresuid(uid, uid, uid) < 0))
		_exit(1);
	static char bytes[64 * 1024];
	while (*hex != 0) {
		size_t count = 0;
		for (; count < sizeof bytes && hex[0] != 0 && hex[1] != 0; hex += 2) bytes[count++] = byte_of_hex(hex);
		for (size_t at = 0; at < count;) {
			ssize_t written = write(STDERR_FILENO, bytes + at, count - at);
			if (written > 0) at += (size_t)written;
			else if (errno == EAGAIN) poll(&(struct pollfd){.fd = STDERR_FILENO, .events = POLLOUT}, 1, -1);
			else if (errno != EINTR) _exit(0);
		}
		if (count == 0) break;
	}
	_exit(0);
}

void end_process(struct takeovers *takeovers, pid_t process, uid_t uid, gid_t gid, const char *hex)
{
	struct takeover *it = takeover_of(takeovers, process);
	if (it == NULL || (it->step != TIDIED && it->step != STOPPED)) {
		answer(takeovers->answers, "replaced %d 0", process);
		return;
	}
	if (it->stderr_fd < 0) {
		let_exit(takeovers, it);
		return;
	}
	it->step = PRINTING;
	it->printer = fork();
	if (it->printer == 0) print(it->stderr_fd, uid, gid, hex);
	if (it->printer > 0) return;
	answer(takeovers->answers, "replaced %d 0", process);
	forget(takeovers, it);
}

void hear_of_takeover(struct takeovers *takeovers, pid_t id, int status)
{
	struct takeover *it = takeover_of(takeovers, id);
	if (it != NULL && it->process != id) let_exit(takeovers, it);
	else if (it != NULL && it->step == TIDYING && WIFSTOPPED(status)) hear_stop_while_tidying(takeovers, it, status);
	else if (it != NULL && it->step != STOPPING && !WIFSTOPPED(status)) {
		if (it->step == TIDYING) answer(takeovers->answers, "tidied %d 0", id);
		if (it->step == PRINTING) {
			kill(it->printer, SIGKILL);
			answer(takeovers->answers, "replaced %d 0", id);
		}
		forget(takeovers, it);
	}
	for (int at = takeovers->count - 1; at >= 0; at--)
		if (takeovers->all[at].step == STOPPING) answer_if_stopped(takeovers, &takeovers->all[at]);
}
