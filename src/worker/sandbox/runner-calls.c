/*
 * Observes the system calls of a runner's compile with seccomp notifications. A call either concerns only the
 * compile's own processes and descriptors, or names a path, or writes, or stops the compile.
 *
 * A compile that deceives it about what it reads spoils only its own result. It cannot change a file unnoticed, since
 * the runner makes each change (runner-outputs.c).
 */
#define _GNU_SOURCE
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

#include "runner-calls.h"
#include "call-names.h"
#include "runner-channel.h"
#include "runner-notes.h"
#include "runner-options.h"
#include "runner-outputs.h"
#include "runner-paths.h"
#include "runner-writes.h"
#include "system-calls.h"

#ifdef OWN_ABI

#define COUNT_OF(array) (sizeof(array) / sizeof *(array))
/* Older headers lack these. */
#define NR_CLONE3 435
#ifndef SYS_faccessat2
#define SYS_faccessat2 439
#endif
/* Linux 6.6: the observer runs on the CPU of the compile, which makes a report several times cheaper. */
#define SET_LISTENER_FLAGS _IOW('!', 4, uint64_t)
#define WAKE_ON_SAME_CPU 1ul
#ifndef SECCOMP_IOCTL_NOTIF_ADDFD
struct seccomp_notif_addfd {
	uint64_t id;
	uint32_t flags, srcfd, newfd, newfd_flags;
};
#define SECCOMP_IOCTL_NOTIF_ADDFD _IOW('!', 3, struct seccomp_notif_addfd)
#endif

/* A reply is this, or the result of a call that the runner has made. An error is negative. */
#define BY_KERNEL INT_MIN

/* What these show differs between two runs on one machine as well. */
static const char *const HARMLESS[] = {"/dev", "/dev/null*", "/dev/zero", "/dev/random", "/dev/urandom", "/dev/tty",
	"/dev/fd", NOTES_LIBRARY, "/proc", "/proc/[0-9]*", "/proc/*/exe", "/proc/*/cwd", "/proc/*/fd", "/proc/*/maps",
	"/proc/*/statm", "/proc/*/status", "/proc/meminfo", "/proc/stat", "/proc/filesystems",
	"/proc/sys/vm/overcommit_memory", "/proc/sys/kernel/ngroups_max"};

static const short UNREPORTED[] = {
/* clang-format off */
#ifdef SYS_open
	SYS_poll, SYS_select, SYS_pipe, SYS_dup2, SYS_fork, SYS_vfork, SYS_getpgrp, SYS_arch_prctl, SYS_time,
#endif
	SYS_read, SYS_close, SYS_fstat, SYS_lseek, SYS_mmap, SYS_mprotect, SYS_munmap, SYS_mremap, SYS_madvise, SYS_brk,
	SYS_futex, SYS_pread64, SYS_readv, SYS_rt_sigaction, SYS_rt_sigprocmask, SYS_rt_sigreturn, SYS_sigaltstack,
	SYS_sched_yield, SYS_sched_getaffinity, SYS_dup, SYS_dup3, SYS_pipe2, SYS_fcntl, SYS_ioctl, SYS_nanosleep,
	SYS_clock_nanosleep, SYS_clock_gettime, SYS_clock_getres, SYS_gettimeofday, SYS_getpid, SYS_getppid, SYS_gettid,
	SYS_getpgid, SYS_getuid, SYS_geteuid, SYS_getgid, SYS_getegid, SYS_getgroups, SYS_clone, NR_CLONE3, SYS_exit,
	SYS_wait4, SYS_waitid, SYS_tgkill, SYS_uname, SYS_sysinfo, SYS_times, SYS_getrusage, SYS_getrlimit, SYS_setrlimit,
	SYS_prlimit64, SYS_fsync, SYS_fdatasync, SYS_fadvise64, SYS_fstatfs, SYS_getcwd, SYS_umask, NR_CLOSE_RANGE,
	SYS_ppoll, SYS_pselect6, SYS_socket, SYS_getpeername, SYS_set_robust_list, SYS_rseq, SYS_restart_syscall,
	SYS_getrandom, SYS_prctl, SYS_personality, SYS_unshare, SYS_setuid, SYS_setgid, SYS_setresuid, SYS_setresgid,
	SYS_getresuid, SYS_getresgid, SYS_getsid, SYS_getpriority, SYS_getcpu, SYS_mincore, SYS_msync, SYS_fchdir,
	SYS_membarrier,
	/* clang-format on */
};
#define UNREPORTED_COUNT COUNT_OF(UNREPORTED)

int report_calls(void)
{
	struct sock_filter rules[UNREPORTED_COUNT + 5] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, arch)),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, OWN_ABI, 0, UNREPORTED_COUNT + 1),
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
		[UNREPORTED_COUNT + 3] = BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
	for (size_t at = 0; at < UNREPORTED_COUNT; at++)
		rules[3 + at] = (struct sock_filter)BPF_JUMP(
			BPF_JMP | BPF_JEQ | BPF_K, (uint32_t)UNREPORTED[at], (uint8_t)(UNREPORTED_COUNT - at), 0);
	struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
	int listener = (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER,
		SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program);
	if (listener >= 0) ioctl(listener, SET_LISTENER_FLAGS, WAKE_ON_SAME_CPU);
	return listener;
}

/* ---- what the shared resolver needs ---- */

static struct runner *current;
/* Why the last path has led to no file. */
static int walk_error;

__attribute__((noreturn)) static void doubt(const char *what, const char *detail)
{
	(void)detail;
	stop_compile(current, "unsupported", strcmp(what, "name") ? "it cannot be observed" : "it uses a very long path");
}

static int is_of_kernel(const char *path);

/* Only the type of a file is known. */
static int look_at(const char *text, struct stat *status)
{
	if (is_of_kernel(text)) return lstat(text, status);
	const struct path *path = visit_path(current, text);
	errno = path == NULL ? ENOTDIR : ENOENT;
	status->st_mode = path == NULL ? 0 : path->type;
	return status->st_mode == 0 ? -1 : 0;
}

static ssize_t read_link(const char *text, char *target, size_t size)
{
	if (is_of_kernel(text)) return readlink(text, target, size);
	const char *known = visit_path(current, text)->target;
	return known == NULL ? -1 : (ssize_t)strlen(strncpy(target, known, size));
}

#define LSTAT look_at
#define READLINK read_link
#include "../../proc/calls/resolve.c"
#include "../../proc/calls/calls.c"
#include "../../proc/calls/programs.c"

static int is_of_kernel(const char *path)
{
	static const char *const directories[] = {"/dev", "/proc", NULL};
	return (path[1] == 'd' || path[1] == 'p') && is_below_any(path, directories);
}

static void note_passed(const char *path)
{
	(void)path;
}

static void note_process(pid_t id)
{
	(void)id;
}

static void note_failed(const struct place *place, int error)
{
	(void)place;
	walk_error = error;
}

/* ---- calls with a path ---- */

__attribute__((noreturn)) static void refuse_call(int number)
{
	stop_compile(current, "unsupported", "it makes the system call %s", name_of_call(number));
}

static void check_harmless(const char *path, int is_looking)
{
	for (size_t at = 0; at < COUNT_OF(HARMLESS); at++)
		if (fnmatch(HARMLESS[at], path, FNM_PATHNAME) == 0) return;
	unsigned fd;
	int length = 0;
	/* clang and mesh-notes.c learn from such a link where a file is that they have opened. */
	if (sscanf(path, "/proc/%*d/fd/%u%n", &fd, &length) == 1 && path[length] == 0 && fd > STDERR_FILENO) {
		char inherited = fd < DESCRIPTORS_MAX ? current->compile.inherited[fd] : CLOSED;
		if (inherited == COPIED || (inherited == CLOSED && is_looking)) return;
	}
	stop_compile(current, "unsupported", "it uses %s", fnmatch("/proc/*/fd/0", path, 0) ? path : "standard input");
}

/* Returns NULL if the way ends before the last name, or at a harmless file of /dev or /proc. */
static struct path *path_at(const struct place *place, int is_looking)
{
	if (is_of_kernel(or_root(place->path))) check_harmless(place->path, is_looking);
	else if (place->kind == EXISTS || place->kind == ABSENT) return visit_path(current, or_root(place->path));
	return NULL;
}

/* The kernel itself opens the interpreters of a script and of a program. */
static void observe_start(pid_t thread, struct path *path)
{
	current->compile.start_count += path->type == S_IFREG;
	if (path->type == S_IFREG) note_start(current, thread);
	for (int depth = 0; path != NULL && path->type == S_IFREG && depth < INTERPRETERS_MAX; depth++) {
		char name[PATH_MAX + 1];
		int fd = open(path->text, O_RDONLY | O_CLOEXEC), is_plain = fd >= 0 && read_interpreter(fd, name);
		if (fd >= 0) close(fd);
		if (!is_plain) stop_compile(current, "unsupported", "it starts %s, which is no native program", path->text);
		if (*name == 0) return;
		struct place place;
		resolve(thread, AT_FDCWD, name, 1, &place);
		path = path_at(&place, 0);
	}
}

static int observe_rename(pid_t thread, const struct call *call, const uint64_t *words, struct path *from)
{
	struct place target;
	resolve_target(thread, call, words, &target);
	const uint64_t flags = call->number == SYS_renameat2 ? words[4] : 0;
	char text[PATH_MAX + 1];
	read_text(thread, words[call->more], text);
	if (flags > RENAME_NOREPLACE || is_of_kernel(or_root(target.path)) || !fnmatch("*/", text, 0))
		stop_compile(current, "unsupported", "it renames %s in an unusual way", from->text);
	struct path *to = path_at(&target, 0);
	if (to == NULL) return walk_error;
	return from->type != 0 && flags != 0 && to->type != 0 ? EEXIST : rename_file(current, from, to);
}

static int changes_mode(long number)
{
#ifdef SYS_chmod
	if (number == SYS_chmod) return 1;
#endif
	return number == SYS_fchmod || number == SYS_fchmodat;
}

/* The mode follows the flags of `open`, and otherwise the name. */
static mode_t mode_of(const struct call *call, const uint64_t *words)
{
	return (mode_t)words[1 + (call->more != NONE ? call->more : call->path != NONE ? call->path : call->directory)];
}

/* Gives the thread a descriptor of the runner, and returns its number there. */
static int hand_over(int fd, uint64_t flags)
{
	if (fd < 0) return fd;
	struct seccomp_notif_addfd order = {
		.id = current->compile.last_call, .srcfd = (uint32_t)fd, .newfd_flags = (uint32_t)(flags & O_CLOEXEC)};
	const int number = ioctl(current->compile.listener, SECCOMP_IOCTL_NOTIF_ADDFD, &order);
	close(fd);
	if (number < 0) stop_compile(current, "failed", "it cannot get a further descriptor");
	return number;
}

/* `place` is no file of the root. Of such, a compile may only open a harmless device that exists. */
static int open_device(const struct call *call, const uint64_t *words, const struct place *place)
{
	const uint64_t flags = more_of(call, words);
	/* The error of a new name in /dev depends on how the sandbox has mounted that. */
	if (call->action != OPEN || strncmp(place->path, "/dev/", 5) || (place->kind != EXISTS && flags & O_CREAT))
		stop_compile(current, "unsupported", "it writes %s", place->path);
	const int fd = open(place->path, (int)flags | O_CLOEXEC | O_NOCTTY | O_NOFOLLOW, 0);
	return hand_over(fd < 0 ? -errno : fd, flags);
}

static int make_change(pid_t thread, const struct call *call, const uint64_t *words, struct path *path)
{
	const uint64_t flags = more_of(call, words);
	if (call->action == OPEN)
		return hand_over(open_for_compile(current, thread, path, (int)flags, mode_of(call, words)), flags);
	if (call->action == MAKE_DIRECTORY) return -make_new_directory(current, thread, path, mode_of(call, words));
	if (call->action == CHANGE) return -change_mode(current, path, mode_of(call, words));
	if (call->action == RENAME) return -observe_rename(thread, call, words, path);
	int is_of_directory = call->number == SYS_unlinkat && words[2] != 0;
#ifdef SYS_rmdir
	is_of_directory |= call->number == SYS_rmdir;
#endif
	if (is_of_directory && path->type != 0)
		stop_compile(current, "unsupported", "it removes the directory %s", path->text);
	return -remove_file(current, path);
}

/* Returns the reply. */
static int observe_path(pid_t thread, const struct call *call, const uint64_t *words)
{
	/* Nothing can be read through a descriptor with O_PATH. */
	const enum action action = call->action == OPEN && more_of(call, words) & O_PATH ? LOOK : call->action;
	const int is_looking = action == LOOK || action == ACCESS || action == STAT || action == STATX;
	const int is_changing = action == MAKE_DIRECTORY || action == REMOVE || action == RENAME ||
		changes_mode(call->number) || (action == OPEN && more_of(call, words) & (O_ACCMODE | O_CREAT | O_TRUNC));
	if (!is_looking && !is_changing && action != OPEN && action != START && action != LIST &&
		call->number != SYS_connect)
		refuse_call((int)call->number);
	char text[PATH_MAX + 1];
	struct place place;
	walk_error = ELOOP;
	/* The C library looks for the socket of nscd. */
	if (resolve_call(thread, call, words, text, &place) < 0)
		stop_compile(current, "unsupported", "it connects to a server");
	/* Such a call is about its descriptor, or fails. */
	if (*text == 0 && call->path != NONE) return is_looking ? BY_KERNEL : -ENOENT;
	struct path *path = path_at(&place, is_looking);
	if (action == OPEN && !fnmatch("/dev/*random", place.path, 0)) add_note(current, NOTE_RANDOM, "");
	if (path == NULL && !is_changing) return BY_KERNEL;
	if (path == NULL)
		return *place.path == '/' && !is_of_kernel(place.path) ? -walk_error : open_device(call, words, &place);
	if (action == OPEN) check_options_in_file(current, path);
	if (action == OPEN) note_if_plug_in(current, thread, path);
	else if (action == START) observe_start(thread, path);
	else if (action == LIST) list_path(current, path);
	if (!is_changing) return BY_KERNEL;
	if (action != MAKE_DIRECTORY && *text != 0 && text[strlen(text) - 1] == '/')
		stop_compile(current, "unsupported", "it changes %s", text);
	return make_change(thread, call, words, path);
}

/* ---- processes ---- */

static pid_t *program_of(struct compile *compile, pid_t process)
{
	for (int at = 0; at < compile->program_count; at++)
		if (compile->programs[at] == process) return &compile->programs[at];
	return NULL;
}

static void observe_loaded(struct compile *compile, pid_t process)
{
	compile->has_read_options = 0;
	note_program(current, process);
	if (compile->start_count > 1) check_options_of_program(current, process);
	/* The held process has come this far too, so it has printed the warnings of the dynamic linker. */
	else if (compile->program_count == 0) drop_messages(current);
	if (program_of(compile, process) != NULL) return;
	if (compile->program_count == PROCESSES_MAX) stop_compile(current, "unsupported", "it starts very many programs");
	compile->programs[compile->program_count++] = process;
}

static void observe_exit(struct compile *compile, pid_t process)
{
	pid_t *program = program_of(compile, process);
	if (program != NULL) *program = compile->programs[--compile->program_count];
}

void observe_call(struct runner *runner)
{
	struct compile *compile = &runner->compile;
	struct seccomp_notif report = {0};
	current = runner;
	if (ioctl(compile->listener, SECCOMP_IOCTL_NOTIF_RECV, &report) < 0) return;
	const pid_t thread = (pid_t)report.pid;
	const int number = report.data.nr;
	if (report.data.arch != OWN_ABI) stop_compile(runner, "unsupported", "it makes a system call of another ABI");
	/* Notifications are numbered in order. One that is missing may have failed with EINTR. */
	if (compile->call_count++ > 0 && report.id != compile->last_call + 1)
		stop_compile(runner, "unsupported", "a signal has interrupted one of its system calls");
	compile->last_call = report.id;
	if (take_note(runner, &report) || write_for_compile(runner, &report)) return;
	const struct call *call = find_call(number);
	uint64_t words[COUNT_OF(report.data.args)];
	memcpy(words, report.data.args, sizeof words);
	int reply = BY_KERNEL;
	if (number == SYS_set_tid_address) observe_loaded(compile, thread);
	else if (number == SYS_exit_group) observe_exit(compile, thread);
	/* Programs then copy with `write`. */
	else if (number == SYS_copy_file_range || number == SYS_sendfile) reply = -ENOSYS;
	else if (call == NULL) refuse_call(number);
	else reply = observe_path(thread, call, words);
	struct seccomp_notif_resp response = {.id = report.id};
	if (reply == BY_KERNEL) response.flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
	else if (reply < 0) response.error = reply;
	else response.val = reply;
	if (ioctl(compile->listener, SECCOMP_IOCTL_NOTIF_SEND, &response) < 0)
		stop_compile(runner, "unsupported", "a signal has interrupted one of its system calls");
}

#else

int report_calls(void)
{
	errno = ENOSYS;
	return -1;
}

void observe_call(struct runner *runner)
{
	(void)runner;
}

#endif
