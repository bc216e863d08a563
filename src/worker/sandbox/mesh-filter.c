/*
 * The seccomp filter of hermetic builds.
 *
 * The filter blocks calls that no build needs and that expose the kernel or the host (keys, bpf, io_uring, modules,
 * mounts, unusual sockets), and extended attributes, which a tree cannot store. Calls for which programs have a
 * fallback fail with ENOSYS or ENOTSUP, the rest with EPERM. Tracing one's own processes is allowed, because tests use
 * debuggers.
 *
 * A build may set setuid and setgid bits. They have no effect: every writable mount is nosuid, and on the host only the
 * node's user can enter the attempt's directory. Builds of Nix and Guix get their daemon's rules: Nix refuses those
 * bits in chmod, and listing, reading and writing attributes; Guix refuses nothing.
 *
 * The filter is classic BPF, with one section per ABI because call numbers differ. Other ABIs, such as x32, get ENOSYS.
 * 32-bit x86 programs use `socketcall`, whose arguments a filter cannot read, so only the network namespace restricts
 * their sockets.
 *
 * Each section is a binary search. The kernel runs the filter for every call number at installation, and again for each
 * call whose arguments matter, such as `ioctl`.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "mesh-filter.h"
#include "report.h"
#include "spec.h"

#define RULES_MAX 512
#define JUMP_MAX 255
#define CALLS_MAX 512 /* greater than every call number that has a rule */
#define SET_ID_BITS 06000u
#define TERMINAL_INPUT 0x5412u /* TIOCSTI injects input into the caller's terminal */
#define SPECULATION_ALLOWED 4u /* skip mitigations that slow the build: isolation is between processes */

/* Index of an instruction in the filter. */
typedef unsigned short place;

/* Rules can only jump forward, so a filter is written from its last rule to its first. */
struct filter {
	struct sock_filter code[RULES_MAX];
	place first;
	/* Mounts and owners are left to the kernel, which allows them in the build's own namespaces. */
	int allows_namespaces;
	enum daemon daemon;
	place allowed, refused; /* the ALLOW and EPERM returns of the current section */
};

static place put(struct filter *filter, unsigned short code, uint32_t value)
{
	if (filter->first == 0) fail("the filter of system calls has more than %d rules", RULES_MAX);
	filter->code[--filter->first] = (struct sock_filter){code, 0, 0, value};
	return filter->first;
}

static place answer_error(struct filter *filter, unsigned number)
{
	return put(filter, BPF_RET | BPF_K, SECCOMP_RET_ERRNO | number);
}

/* Emits a conditional jump on the last loaded word. `test` is BPF_JEQ, BPF_JGE or BPF_JSET. */
static place branch(struct filter *filter, unsigned short test, uint32_t value, place yes, place no)
{
	place at = put(filter, BPF_JMP | test | BPF_K, value);
	if (yes - at - 1 > JUMP_MAX || no - at - 1 > JUMP_MAX)
		fail("the filter of system calls jumps over more than %d rules", JUMP_MAX);
	filter->code[at].jt = (unsigned char)(yes - at - 1);
	filter->code[at].jf = (unsigned char)(no - at - 1);
	return at;
}

/* Emits a load, which runs just before the most recently emitted instruction. */
static place load(struct filter *filter, size_t offset)
{
	return put(filter, BPF_LD | BPF_W | BPF_ABS, (uint32_t)offset);
}

/* Loads the low 32 bits of an argument. All supported ABIs are little-endian. */
static place load_argument(struct filter *filter, int argument)
{
	return load(filter, offsetof(struct seccomp_data, args) + (size_t)argument * sizeof(uint64_t));
}

static place check_argument(
	struct filter *filter, int argument, unsigned short test, uint32_t value, place yes, place no)
{
	branch(filter, test, value, yes, no);
	return load_argument(filter, argument);
}

static place check_mode(struct filter *filter, int argument)
{
	return check_argument(filter, argument, BPF_JSET, SET_ID_BITS, filter->refused, filter->allowed);
}

/* Continues at `next` if the argument is the build's own ID or -1 (no change); otherwise refuses. */
static place check_id(struct filter *filter, int argument, uint32_t own, place next)
{
	place other = branch(filter, BPF_JEQ, own, next, filter->refused);
	return check_argument(filter, argument, BPF_JEQ, ~0u, next, other);
}

/* Refuses chown to other IDs with EPERM, as fakeroot expects. The kernel returns EINVAL, also under Nix. */
static place check_owners(struct filter *filter, int argument, gid_t gid)
{
	if (filter->allows_namespaces || filter->daemon == NIX) return filter->allowed;
	return check_id(filter, argument, INNER_ID, check_id(filter, argument + 1, gid, filter->allowed));
}

/* Allows only Unix, IPv4 and IPv6 sockets, and NETLINK_ROUTE for listing interfaces; for Nix and Guix all netlink. */
static place check_socket(struct filter *filter)
{
	place netlink = filter->allowed;
	if (filter->daemon == NO_DAEMON)
		netlink = check_argument(filter, 2, BPF_JEQ, 0, filter->allowed, answer_error(filter, EPROTONOSUPPORT));
	place next = branch(filter, BPF_JEQ, AF_NETLINK, netlink, answer_error(filter, EAFNOSUPPORT));
	next = branch(filter, BPF_JEQ, AF_INET6, filter->allowed, next);
	next = branch(filter, BPF_JEQ, AF_INET, filter->allowed, next);
	return check_argument(filter, 0, BPF_JEQ, AF_UNIX, filter->allowed, next);
}

/*
 * Answers getgroups with an empty list. A node without root cannot drop its groups, and test suites would take them for
 * groups that they may give to files. The kernel still refuses a negative size, which gnulib's configure checks.
 */
static place hide_groups(struct filter *filter)
{
	return check_argument(filter, 0, BPF_JSET, 0x80000000u, filter->allowed, answer_error(filter, 0));
}

/* The system call numbers of one ABI; -1 for a call that it lacks. */
struct abi {
	uint32_t name;
	const short *forbidden, *mounts, *absent, *group_lists, *clock_adjustments, *attribute_uses, *attribute_removals;
	short chown, lchown, fchown, fchownat, chmod, fchmod, fchmodat, socket, socketpair, ioctl;
	uint32_t ends; /* numbers from here on belong to another ABI; 0 for none */
};

static void set_call(place *calls, int call, place rule)
{
	if (call >= 0) calls[call] = rule;
}

static void set_calls(place *calls, const short *list, place rule)
{
	for (; *list >= 0; list++) calls[*list] = rule;
}

/* Emits a binary search by call number. `starts` has the first call of each range that shares a rule. */
static place search(struct filter *filter, const place *calls, const unsigned short *starts, int count)
{
	if (count == 1) return calls[starts[0]];
	int half = count / 2;
	place above = search(filter, calls, starts + half, count - half);
	place below = search(filter, calls, starts, half);
	return branch(filter, BPF_JGE, starts[half], above, below);
}

/* Sets the rules for setuid and setgid bits and for extended attributes. */
static void check_metadata(struct filter *filter, const struct abi *abi, place *calls)
{
	if (filter->daemon == GUIX) return;
	place unsupported = answer_error(filter, ENOTSUP);
	set_calls(calls, abi->attribute_uses, unsupported);
	if (filter->daemon == NO_DAEMON) {
		set_calls(calls, abi->attribute_removals, unsupported);
		return;
	}
	place mode = check_mode(filter, 1), mode_at = check_mode(filter, 2);
	set_call(calls, abi->chmod, mode);
	set_call(calls, abi->fchmod, mode);
	set_call(calls, abi->fchmodat, mode_at);
	set_call(calls, 452 /* fchmodat2 */, mode_at);
}

/* Emits the filter section for one ABI. */
static place check_abi(struct filter *filter, const struct abi *abi, gid_t gid)
{
	filter->allowed = put(filter, BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
	filter->refused = answer_error(filter, EPERM);
	place absent = answer_error(filter, ENOSYS), calls[CALLS_MAX];
	for (int call = 0; call < CALLS_MAX; call++) calls[call] = filter->allowed;
	set_calls(calls, abi->forbidden, filter->refused);
	if (!filter->allows_namespaces) set_calls(calls, abi->mounts, filter->refused);
	set_calls(calls, abi->absent, absent);
	check_metadata(filter, abi, calls);
	if (filter->daemon != NO_DAEMON) set_calls(calls, abi->group_lists, hide_groups(filter));
	/* These also read the clock, and the kernel lets no build change it. */
	if (filter->daemon != NO_DAEMON) set_calls(calls, abi->clock_adjustments, filter->allowed);
	place owners = check_owners(filter, 1, gid), socket = check_socket(filter);
	set_call(calls, abi->chown, owners);
	set_call(calls, abi->lchown, owners);
	set_call(calls, abi->fchown, owners);
	set_call(calls, abi->fchownat, check_owners(filter, 2, gid));
	set_call(calls, abi->ioctl, check_argument(filter, 1, BPF_JEQ, TERMINAL_INPUT, filter->refused, filter->allowed));
	set_call(calls, abi->socket, socket);
	set_call(calls, abi->socketpair, socket);

	unsigned short starts[CALLS_MAX];
	int count = 0;
	for (unsigned short call = 0; call < CALLS_MAX; call++)
		if (call == 0 || calls[call] != calls[call - 1]) starts[count++] = call;
	place found = search(filter, calls, starts, count);
	if (abi->ends != 0) branch(filter, BPF_JGE, abi->ends, absent, found);
	return load(filter, offsetof(struct seccomp_data, nr));
}

/*
 * Forbidden: perf_event_open, bpf, kexec_load, kexec_file_load, init_module, finit_module, delete_module,
 * create_module, swapon, swapoff, reboot, acct, quotactl, settimeofday,
 * stime, clock_settime, clock_adjtime, iopl, ioperm, fanotify_init, syslog, open_by_handle_at,
 * lookup_dcookie, nfsservctl; and with one number everywhere: quotactl_fd 443.
 * Mounts: mount, umount, umount2, pivot_root, setns; open_tree 428, move_mount 429,
 * fsopen 430, fsconfig 431, fsmount 432, fspick 433, mount_setattr 442, open_tree_attr 467.
 * Lists of groups: getgroups, getgroups32. Adjustments of the clock: clock_adjtime, clock_adjtime64.
 * Absent: add_key, request_key, keyctl, userfaultfd, io_uring_setup 425, io_uring_enter 426,
 * io_uring_register 427.
 * Uses of attributes: {,l,f}{set,get,list}xattr; setxattrat 463, getxattrat 464, listxattrat 465.
 * Removals of attributes: {,l,f}removexattr; removexattrat 466.
 */
#define FORBIDDEN_EVERYWHERE 443, -1
#define MOUNTS_EVERYWHERE 428, 429, 430, 431, 432, 433, 442, 467, -1
#define ABSENT_EVERYWHERE 425, 426, 427, -1
#define USES_EVERYWHERE 463, 464, 465, -1
#define REMOVALS_EVERYWHERE 466, -1

/* clang-format off */
#if defined(__x86_64__)
static const struct abi ABIS[] = {
	{.name = AUDIT_ARCH_X86_64, .ends = 0x40000000u, /* x32 */
		.forbidden = (const short[]){298, 321, 246, 320, 175, 313, 176, 174, 167, 168, 169, 163, 179, 164, 227, 305,
			172, 173, 300, 103, 304, 212, 180, FORBIDDEN_EVERYWHERE},
		.mounts = (const short[]){165, 166, 155, 308, MOUNTS_EVERYWHERE},
		.absent = (const short[]){248, 249, 250, 323, ABSENT_EVERYWHERE},
		.group_lists = (const short[]){115, -1}, .clock_adjustments = (const short[]){305, -1},
		.attribute_uses = (const short[]){188, 189, 190, 191, 192, 193, 194, 195, 196, USES_EVERYWHERE},
		.attribute_removals = (const short[]){197, 198, 199, REMOVALS_EVERYWHERE},
		.chown = 92, .lchown = 94, .fchown = 93, .fchownat = 260, .chmod = 90, .fchmod = 91, .fchmodat = 268,
		.socket = 41, .socketpair = 53, .ioctl = 16},
	{.name = AUDIT_ARCH_I386,
		.forbidden = (const short[]){336, 357, 283, 128, 350, 129, 127, 87, 115, 88, 51, 131, 79, 25, 264, 343, 404,
			405, 110, 101, 338, 103, 342, 253, 169, FORBIDDEN_EVERYWHERE},
		.mounts = (const short[]){21, 22, 52, 217, 346, MOUNTS_EVERYWHERE},
		.absent = (const short[]){286, 287, 288, 374, ABSENT_EVERYWHERE},
		.group_lists = (const short[]){80, 205, -1}, .clock_adjustments = (const short[]){343, 405, -1},
		.attribute_uses = (const short[]){226, 227, 228, 229, 230, 231, 232, 233, 234, USES_EVERYWHERE},
		.attribute_removals = (const short[]){235, 236, 237, REMOVALS_EVERYWHERE},
		.chown = 212, .lchown = 198, .fchown = 207, .fchownat = 298, .chmod = 15, .fchmod = 94, .fchmodat = 306,
		.socket = 359, .socketpair = 360, .ioctl = 54},
};
#elif defined(__aarch64__)
static const struct abi ABIS[] = {
	{.name = AUDIT_ARCH_AARCH64,
		.forbidden = (const short[]){241, 280, 104, 294, 105, 273, 106, 224, 225, 142, 89, 60, 170, 112, 266, 262,
			116, 265, 18, 42, FORBIDDEN_EVERYWHERE},
		.mounts = (const short[]){40, 39, 41, 268, MOUNTS_EVERYWHERE},
		.absent = (const short[]){217, 218, 219, 282, ABSENT_EVERYWHERE},
		.group_lists = (const short[]){158, -1}, .clock_adjustments = (const short[]){266, -1},
		.attribute_uses = (const short[]){5, 6, 7, 8, 9, 10, 11, 12, 13, USES_EVERYWHERE},
		.attribute_removals = (const short[]){14, 15, 16, REMOVALS_EVERYWHERE},
		.chown = -1, .lchown = -1, .fchown = 55, .fchownat = 54, .chmod = -1, .fchmod = 52, .fchmodat = 53,
		.socket = 198, .socketpair = 199, .ioctl = 29},
	{.name = AUDIT_ARCH_ARM,
		.forbidden = (const short[]){364, 386, 347, 401, 128, 379, 129, 87, 115, 88, 51, 131, 79, 262, 372, 404,
			405, 367, 103, 371, 249, 169, FORBIDDEN_EVERYWHERE},
		.mounts = (const short[]){21, 52, 218, 375, MOUNTS_EVERYWHERE},
		.absent = (const short[]){309, 310, 311, 388, ABSENT_EVERYWHERE},
		.group_lists = (const short[]){80, 205, -1}, .clock_adjustments = (const short[]){372, 405, -1},
		.attribute_uses = (const short[]){226, 227, 228, 229, 230, 231, 232, 233, 234, USES_EVERYWHERE},
		.attribute_removals = (const short[]){235, 236, 237, REMOVALS_EVERYWHERE},
		.chown = 212, .lchown = 198, .fchown = 207, .fchownat = 325, .chmod = 15, .fchmod = 94, .fchmodat = 333,
		.socket = 281, .socketpair = 288, .ioctl = 54},
};
#else
static const struct abi ABIS[1]; /* other machines have no filter */
#endif
/* clang-format on */

static int install_filter(const struct spec *spec, unsigned flags)
{
	struct filter filter = {.first = RULES_MAX, .allows_namespaces = spec->allows_namespaces, .daemon = spec->daemon};
	place other = answer_error(&filter, ENOSYS);
	for (size_t i = sizeof ABIS / sizeof *ABIS; i-- > 0;)
		other = branch(&filter, BPF_JEQ, ABIS[i].name, check_abi(&filter, &ABIS[i], getgid()), other);
	place first = load(&filter, offsetof(struct seccomp_data, arch));
	struct sock_fprog program = {.len = (unsigned short)(RULES_MAX - first), .filter = filter.code + first};
	return (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
}

void apply_filter(const struct spec *spec)
{
	if (ABIS[0].name == 0) return;
	if (install_filter(spec, SPECULATION_ALLOWED) == 0 || (errno == EINVAL && install_filter(spec, 0) == 0)) return;
	if (errno != EINVAL && errno != ENOSYS) fail_errno("apply the filter of system calls");
}
