/*
 * Observes the system calls of a runner's compile with seccomp notifications. A call either concerns only the
 * compile's own processes and descriptors, or names a path, or stops the compile.
 *
 * This is no security boundary: a compile that deceives it spoils only the result of its own build.
 */
#define _GNU_SOURCE
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

#include "runner-calls.h"
#include "runner-channel.h"
#include "runner-paths.h"
#include "system-calls.h"

#if defined(__x86_64__) || defined(__aarch64__)

#ifdef __x86_64__
#define OWN_ABI AUDIT_ARCH_X86_64
#define OWN_MACHINE EM_X86_64
#else
#define OWN_ABI AUDIT_ARCH_AARCH64
#define OWN_MACHINE EM_AARCH64
#endif

/* Older headers lack these. */
#define NR_CLONE3 435
#define NR_FACCESSAT2 439
/* Linux 6.6: the observer runs on the CPU of the compile, which makes a report several times cheaper. */
#define SET_LISTENER_FLAGS _IOW('!', 4, uint64_t)
#define WAKE_ON_SAME_CPU 1ul

#define INTERPRETERS_MAX 5
/* A larger file is no list of options. */
#define SEARCHED_BYTES_MAX (16 * 1024 * 1024)

static const short UNREPORTED[] = {
/* clang-format off */
#ifdef SYS_open
	SYS_poll, SYS_select, SYS_pipe, SYS_dup2, SYS_fork, SYS_vfork, SYS_getpgrp, SYS_arch_prctl, SYS_time,
#endif
	SYS_read, SYS_write, SYS_close, SYS_fstat, SYS_lseek, SYS_mmap, SYS_mprotect, SYS_munmap, SYS_mremap, SYS_madvise,
	SYS_brk, SYS_futex, SYS_pread64, SYS_pwrite64, SYS_readv, SYS_writev, SYS_rt_sigaction, SYS_rt_sigprocmask,
	SYS_rt_sigreturn, SYS_sigaltstack, SYS_sched_yield, SYS_sched_getaffinity, SYS_dup, SYS_dup3, SYS_pipe2, SYS_fcntl,
	SYS_ioctl, SYS_nanosleep, SYS_clock_nanosleep, SYS_clock_gettime, SYS_clock_getres, SYS_gettimeofday, SYS_getpid,
	SYS_getppid, SYS_gettid, SYS_getpgid, SYS_getuid, SYS_geteuid, SYS_getgid, SYS_getegid, SYS_getgroups, SYS_clone,
	NR_CLONE3, SYS_exit, SYS_exit_group, SYS_wait4, SYS_waitid, SYS_tgkill, SYS_uname, SYS_sysinfo, SYS_times,
	SYS_getrusage, SYS_getrlimit, SYS_setrlimit, SYS_prlimit64, SYS_fsync, SYS_fdatasync, SYS_ftruncate, SYS_fallocate,
	SYS_fadvise64, SYS_fstatfs, SYS_sendfile, SYS_copy_file_range, SYS_getcwd, SYS_umask, NR_CLOSE_RANGE, SYS_ppoll,
	SYS_pselect6, SYS_socket, SYS_getpeername, SYS_set_tid_address, SYS_set_robust_list, SYS_rseq, SYS_restart_syscall,
	SYS_getrandom, SYS_prctl, SYS_personality, SYS_unshare, SYS_setuid, SYS_setgid, SYS_setresuid, SYS_setresgid,
	SYS_getresuid, SYS_getresgid, SYS_getsid, SYS_getpriority, SYS_getcpu, SYS_mincore,
	/* clang-format on */
};
#define UNREPORTED_COUNT (sizeof UNREPORTED / sizeof *UNREPORTED)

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

struct call {
	struct runner *runner;
	pid_t thread;
};

/* Reads the string at `address` to `text`, which has PATH_BYTES_MAX bytes. */
static void read_text(struct call call, uint64_t address, char *text)
{
	/* Most paths are short, and a read must not cross into a page that may not exist. */
	for (size_t at = 0, count; at < PATH_BYTES_MAX; at += count) {
		count = 256 - (address + at) % 256;
		if (count > PATH_BYTES_MAX - at) count = PATH_BYTES_MAX - at;
		struct iovec here = {text + at, count}, there = {(void *)(uintptr_t)(address + at), count};
		if (process_vm_readv(call.thread, &here, 1, &there, 1, 0) != (ssize_t)count) break;
		if (memchr(text + at, 0, count) != NULL) return;
	}
	stop_compile(call.runner, "unsupported", "a path in its memory cannot be read");
}

/* Returns what a descriptor or AT_FDCWD stands for. */
static struct path *path_of_descriptor(struct call call, int fd)
{
	if (fd == AT_FDCWD && call.runner->directory != NULL) return call.runner->directory;
	char link[64], text[PATH_BYTES_MAX];
	if (fd == AT_FDCWD) snprintf(link, sizeof link, "/proc/%d/cwd", call.thread);
	else snprintf(link, sizeof link, "/proc/%d/fd/%d", call.thread, fd);
	ssize_t length = readlink(link, text, sizeof text - 1);
	text[length < 0 ? 0 : length] = 0;
	struct path *path = *text == '/' ? resolve_path(call.runner, NULL, text, NOT_FOLLOWED) : NULL;
	if (path == NULL) stop_compile(call.runner, "unsupported", "it uses the descriptor of \"%s\"", text);
	return path;
}

static struct path *resolve_text(struct call call, int directory, const char *text, enum last_name last)
{
	if (*text == 0) return NULL; /* the call is about its descriptor */
	return resolve_path(call.runner, *text == '/' ? NULL : path_of_descriptor(call, directory), text, last);
}

static struct path *resolve(struct call call, uint64_t directory, uint64_t address, enum last_name last)
{
	char text[PATH_BYTES_MAX] = "";
	if (address != 0) read_text(call, address, text);
	return resolve_text(call, (int)directory, text, last);
}

static enum last_name last_name_by(uint64_t flags)
{
	return flags & AT_SYMLINK_NOFOLLOW ? NOT_FOLLOWED : FOLLOWED;
}

static void change(struct call call, uint64_t directory, uint64_t address, enum last_name last)
{
	struct path *path = resolve(call, directory, address, last);
	if (path != NULL) claim_path(call.runner, path);
}

/* Sources mention the option in comments, and the `specs` of gcc define it. */
static int may_hold_options(const char *name)
{
	static const char *const others[] = {
		"*.h", "*.hh", "*.hpp", "*.hxx", "*.c", "*.cc", "*.cpp", "*.cxx", "*.inc", "*.def", "*.tcc", "*specs", NULL};
	for (const char *const *pattern = others; *pattern != NULL; pattern++)
		if (fnmatch(*pattern, name, 0) == 0) return 0;
	return 1;
}

/* `-march=native` reads the CPU without a system call, and may come with quotes from a file of options. */
static void refuse_native(struct runner *runner, struct path *path)
{
	static const char word[] = "=native";
	static char bytes[64 * 1024];
	char text[PATH_BYTES_MAX];
	if (path->is_searched || path->type != S_IFREG || path->written_in == runner->number) return;
	int fd = may_hold_options(path->name) ? open(text_of(runner, path, text), O_RDONLY | O_CLOEXEC) : -1;
	int is_found = 0;
	for (off_t at = 0; fd >= 0 && !is_found && at < SEARCHED_BYTES_MAX; at += (off_t)sizeof bytes - 256) {
		ssize_t count = pread(fd, bytes, sizeof bytes, at);
		if (count <= 0 || memchr(bytes, 0, (size_t)count) != NULL) break;
		size_t size = 0;
		for (ssize_t from = 0; from < count; from++)
			if (strchr("\"'\\", bytes[from]) == NULL) bytes[size++] = bytes[from];
		is_found = memmem(bytes, size, word, sizeof word - 1) != NULL;
	}
	if (fd >= 0) close(fd);
	if (is_found) stop_compile(runner, "native", "%s", text);
	path->is_searched = 1;
}

static void observe_open(struct call call, uint64_t directory, uint64_t address, uint64_t flags)
{
	int is_read = (flags & (O_ACCMODE | O_CREAT | O_TRUNC)) == O_RDONLY;
	/* An output that is a link stops the compile, since the driver at the home would delete the link. */
	struct path *path = resolve(call, directory, address, is_read && !(flags & O_NOFOLLOW) ? FOLLOWED : NOT_FOLLOWED);
	if (path == NULL) return;
	if (is_read) {
		refuse_native(call.runner, path);
		return;
	}
	/* Other compiles may append to the same file meanwhile. */
	if (flags & O_APPEND && path->written_in != call.runner->number)
		stop_compile(call.runner, "unsupported", "it appends to %s", path->name);
	claim_path(call.runner, path);
}

/* Returns 0 if the kernel would need a registered emulator. `interpreter` is empty for a static program. */
static int read_interpreter(int fd, char *interpreter)
{
	union {
		Elf64_Ehdr elf;
		char line[256];
	} head = {0};
	if (read(fd, &head, sizeof head - 1) < 0) return 0;
	if (!strncmp(head.line, "#!", 2)) return sscanf(head.line + 2, "%255s", interpreter) == 1;
	if (memcmp(head.line, ELFMAG, SELFMAG) || head.elf.e_ident[EI_CLASS] != ELFCLASS64 ||
		head.elf.e_machine != OWN_MACHINE)
		return 0;
	ssize_t length = 0;
	for (size_t at = 0; at < head.elf.e_phnum && length == 0; at++) {
		Elf64_Phdr part;
		if (pread(fd, &part, sizeof part, (off_t)(head.elf.e_phoff + at * sizeof part)) != sizeof part) return 0;
		if (part.p_type == PT_INTERP) length = pread(fd, interpreter, PATH_BYTES_MAX - 1, (off_t)part.p_offset);
	}
	interpreter[length < 0 ? 0 : length] = 0;
	return 1;
}

/* The kernel itself opens the interpreters of a script and of a program. */
static void observe_exec(struct call call, uint64_t address)
{
	char text[PATH_BYTES_MAX];
	read_text(call, address, text);
	for (int depth = 0; *text != 0 && depth < INTERPRETERS_MAX; depth++) {
		struct path *path = resolve_text(call, AT_FDCWD, text, FOLLOWED);
		if (path == NULL || path->type != S_IFREG) return;
		/* It would look for the jobserver of make, whose descriptors are not here. */
		if (!strcmp(path->name, "lto-wrapper")) stop_compile(call.runner, "unsupported", "it links with LTO");
		call.runner->program_count += depth == 0;
		call.runner->is_starting_compiler |= strstr(path->name, "cc1") != NULL;
		int fd = open(text_of(call.runner, path, text), O_RDONLY | O_CLOEXEC);
		int is_plain = fd >= 0 && read_interpreter(fd, text);
		if (fd >= 0) close(fd);
		if (!is_plain) stop_compile(call.runner, "unsupported", "it starts %s, which is no native program", path->name);
	}
}

/* The C library looks for the socket of nscd. */
static void observe_connect(struct call call, uint64_t address)
{
	struct sockaddr_un peer = {0};
	struct iovec here = {&peer, offsetof(struct sockaddr_un, sun_path) + 1};
	struct iovec there = {(void *)(uintptr_t)address, here.iov_len};
	if (process_vm_readv(call.thread, &here, 1, &there, 1, 0) < 0 || peer.sun_family != AF_UNIX ||
		peer.sun_path[0] == 0)
		stop_compile(call.runner, "unsupported", "it connects to a server");
	resolve(call, (uint64_t)AT_FDCWD, address + offsetof(struct sockaddr_un, sun_path), FOLLOWED);
}

static void observe(struct call call, int number, const unsigned long long *words)
{
	const uint64_t here = (uint64_t)AT_FDCWD;
	switch (number) {
#ifdef SYS_open
	case SYS_open: observe_open(call, here, words[0], words[1]); return;
	case SYS_access:
	case SYS_stat: resolve(call, here, words[0], FOLLOWED); return;
	case SYS_lstat: resolve(call, here, words[0], NOT_FOLLOWED); return;
	case SYS_readlink: resolve(call, here, words[0], READ_AS_LINK); return;
	case SYS_chmod: change(call, here, words[0], FOLLOWED); return;
	case SYS_rename: change(call, here, words[1], NOT_FOLLOWED); /* fall through */
	case SYS_unlink: change(call, here, words[0], NOT_FOLLOWED); return;
#endif
	case SYS_openat: observe_open(call, words[0], words[1], words[2]); return;
	case SYS_statfs: resolve(call, here, words[0], FOLLOWED); return;
	case SYS_faccessat: resolve(call, words[0], words[1], FOLLOWED); return;
	case NR_FACCESSAT2:
	case SYS_newfstatat: resolve(call, words[0], words[1], last_name_by(words[3])); return;
	case SYS_statx: resolve(call, words[0], words[1], last_name_by(words[2])); return;
	case SYS_readlinkat: resolve(call, words[0], words[1], READ_AS_LINK); return;
	case SYS_fchmodat: change(call, words[0], words[1], FOLLOWED); return;
	case SYS_fchmod: claim_path(call.runner, path_of_descriptor(call, (int)words[0])); return;
	case SYS_renameat:
	case SYS_renameat2: change(call, words[2], words[3], NOT_FOLLOWED); /* fall through */
	case SYS_unlinkat: change(call, words[0], words[1], NOT_FOLLOWED); return;
	case SYS_getdents64: list_path(call.runner, path_of_descriptor(call, (int)words[0])); return;
	case SYS_execve: observe_exec(call, words[0]); return;
	case SYS_connect: observe_connect(call, words[1]); return;
	case SYS_chdir: resolve(call, here, words[0], FOLLOWED); /* fall through */
	case SYS_fchdir: call.runner->directory = NULL; return;
	default: stop_compile(call.runner, "unsupported", "it makes the system call %d", number);
	}
}

uint64_t observe_call(struct runner *runner, int listener)
{
	struct seccomp_notif report = {0};
	if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &report) < 0) return 0;
	if (report.data.arch != OWN_ABI) stop_compile(runner, "unsupported", "it makes a system call of another ABI");
	observe((struct call){runner, (pid_t)report.pid}, report.data.nr, report.data.args);
	return report.id;
}

void let_call_go_on(int listener, uint64_t id)
{
	struct seccomp_notif_resp response = {.id = id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
	ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
}

#else

int report_calls(void)
{
	errno = ENOSYS;
	return -1;
}

uint64_t observe_call(struct runner *runner, int listener)
{
	(void)runner, (void)listener;
	return 0;
}

void let_call_go_on(int listener, uint64_t id)
{
	(void)listener, (void)id;
}

#endif
