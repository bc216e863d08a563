/*
 * mesh-sandbox: sets up the sandbox of one hermetic build, runs it, and reports how it ended.
 *
 * The spawner (spawner.c) gets the specification of each build from the daemon. For a shell, `mesh` starts this
 * program, writes the specification to descriptor 3 (a socket) and reads the report from it. The specification is a
 * list of NUL-terminated strings, a key and its values each time:
 *
 *   uid N, gid N          the identity outside of the build's user namespace; inside it is 1000
 *   parent PID            the executor: the build does not outlive it
 *   root DIR              an empty directory of the host to mount the new root on
 *   network               keep the host's network
 *   layer DIR             a directory to see as the root, the uppermost first (else the root is empty)
 *   changes DIR           with layers: an empty directory for what the build changes in them
 *   in-memory             instead of `changes`: they go to the tmpfs at `root`, as do `work`, `home` and `tmp`
 *   overlay DIR           lower directory of an overlay at /build/out
 *   upper DIR             that overlay's upper directory
 *   scratch DIR           that overlay's work directory: empty, on the file system of `upper`
 *   terminal              interactive: stay in the user's session, and deliver ^C to the build
 *   linux32               use the 32-bit personality
 *   nix, guix             filter, limits and output as under that daemon (docs/nix-sandbox.md)
 *   namespaces            with nix or guix: the build may create user namespaces, and mount in them
 *   emulator PROGRAM      a static emulator on the host
 *   binary FORMAT         the emulator's binfmt_misc pattern, `offset:magic:mask`
 *   flags FLAGS           the emulator's binfmt_misc flags
 *   cwd PATH
 *   program PATH          the executable, if it is not the first argument
 *   host NAME             the host name, instead of `mesh`
 *   group-id N            the group ID in the user namespace, instead of 1000
 *   jobserver PATH        a FIFO in the new root, to be open in the build at JOBSERVER_FDS
 *   dir HOST PATH         read-only directory        file HOST PATH   read-only file
 *   copy HOST PATH        a copy of that file, which the build may change
 *   default HOST PATH     like copy, unless a layer has something there
 *   rw HOST PATH          writable directory         dev HOST PATH    device
 *   device-group N        as root: a group of the host that the build needs to open a device
 *   link TARGET PATH      symbolic link (made after all mounts, so that no mount goes through one)
 *   credential NAME=HEX   bytes that the build, and nobody else, can read at /build/credentials/NAME
 *   arg STRING, env NAME=VALUE
 *   group DIR             a cgroup to join (only for builds that spawner.c starts)
 *   shared                ends the mounts of the shared root; later ones must be at /tmp or below /build
 *   plain                 no sandbox: only cwd, jobserver, arg, env and group apply
 *   end
 *
 * The report is lines: `failed STEP`, `builder MESSAGE` (could not be executed; after `absent PATH` if it does not
 * exist), `exited CODE`,
 * `signalled NUMBER`, at the end `usage CPU_MS RSS_BYTES`, and to the spawner perhaps `network` or `root`
 * with a namespace (spare-namespaces.c).
 *
 * Three processes: the monitor (host's pid namespace) waits and reports usage; the init is process 1 of
 * the build's pid namespace, makes the mounts, drops privileges, and reaps; the build. When the
 * executor dies the kernel kills the monitor, then the init, and with it everything in the namespace.
 * Most builds of a daemon that is root have no monitor of their own: the spawner starts their init.
 *
 * As root, all namespaces but the user namespace belong to the host's root, so the build owns none of
 * them. Otherwise they belong to the build's user namespace, in which it has no capability.
 *
 * Needs Linux 5.12 (mount_setattr) for its recursive read-only mounts.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/capability.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <sys/wait.h>
#include <unistd.h>

/* The newer system calls have one number on all architectures; older headers lack them. */
#define NR_OPEN_TREE 428
#define NR_MOVE_MOUNT 429
#define NR_FSOPEN 430
#define NR_FSCONFIG 431
#define NR_FSMOUNT 432
#define NR_PIDFD_OPEN 434
#define NR_CLOSE_RANGE 436
#define NR_MOUNT_SETATTR 442
#define TREE_CLONE 1u
#define TREE_CLOEXEC ((unsigned)O_CLOEXEC)
#define TREE_RECURSIVE 0x8000u
#define TREE_NOFOLLOW 0x100u
#define EMPTY_PATH 0x1000u
#define MOVE_FROM_EMPTY_PATH 4u
#define FS_CLOEXEC 1u
#define FS_SET_FLAG 0u
#define FS_SET_STRING 1u
#define FS_CREATE 6u
#define ATTR_RDONLY 1u
#define ATTR_NOSUID 2u
#define ATTR_NODEV 4u
#define ATTR_NOEXEC 8u
#define ATTR_IDMAP 0x00100000u
struct attributes {
	uint64_t set, clear, propagation, userns;
};

/* Descriptors of an init that the spawner has started. */
#define SPAWNER_FD 4 /* the pidfd of the spawner */
#define SWEEPER_FD 5 /* the socket of sweeper.c */
#define SHARED_ROOT_FD 6 /* the mount namespace of spare-namespaces.c */

#include "report.c"
#include "spec.c"
#include "root-files.c"
#include "new-root.c"
#include "build-start.c"

/* ---- privileges ---- */

static void enter_user_namespace(unsigned inner_uid, unsigned inner_gid, uid_t uid, gid_t gid, int flags)
{
	char map[64];
	check(unshare(CLONE_NEWUSER | flags), "unshare a user namespace");
	write_file("/proc/self/setgroups", "deny");
	snprintf(map, sizeof map, "%u %u 1", inner_uid, uid);
	write_file("/proc/self/uid_map", map);
	snprintf(map, sizeof map, "%u %u 1", inner_gid, gid);
	write_file("/proc/self/gid_map", map);
}

/*
 * Registers the emulator with binfmt_misc for this user namespace only (Linux 6.7). It is passed as an open descriptor,
 * so the build does not see the file.
 */
static void register_emulator(const struct spec *spec, int emulator)
{
	char line[1024];
	int length = snprintf(line, sizeof line, ":mesh:M:%s:/proc/self/fd/%d:%s", spec->binary, emulator, spec->flags);
	if (length < 0 || (size_t)length >= sizeof line) fail("the format of foreign programs is too long");
	check(mount("binfmt_misc", "/proc/sys/fs/binfmt_misc", "binfmt_misc", MS_NOSUID | MS_NODEV | MS_NOEXEC, NULL),
		"mount binfmt_misc in a user namespace (needs Linux 6.7)");
	write_file("/proc/sys/fs/binfmt_misc/register", line);
	struct attributes attributes = {.set = ATTR_RDONLY}; /* the build's host user owns these files */
	check(syscall(NR_MOUNT_SETATTR, AT_FDCWD, "/proc/sys/fs/binfmt_misc", 0u, &attributes, sizeof attributes),
		"make binfmt_misc read-only");
	close(emulator);
}

/* Drops all capabilities permanently, also across exec. */
static void drop_rights(const struct spec *spec, int as_root)
{
	/* A new user namespace would be a new set of capabilities, and much more of the kernel to attack. */
	if (!spec->allows_namespaces) write_file("/proc/sys/user/max_user_namespaces", "0");
	/* A build with the daemon's user owns the files of its cgroup. If it could mount them, it could lift its limits. */
	else if (!as_root) write_file("/proc/sys/user/max_cgroup_namespaces", "0");
	for (int capability = 0; prctl(PR_CAPBSET_DROP, capability, 0, 0, 0) == 0; capability++) continue;
	if (errno != EINVAL) fail_errno("drop the bounding set");
	check(prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0), "clear the ambient capabilities");
	struct __user_cap_header_struct head = {.version = _LINUX_CAPABILITY_VERSION_3};
	struct __user_cap_data_struct none[2] = {{0}};
	check(syscall(SYS_capset, &head, none), "drop the capabilities");
	check(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "set no_new_privs");
}

/* ---- the three processes ---- */

/* Runs as PID 1 until all other processes have exited. `lifeline` becomes readable when the parent dies. */
static void run_init(const struct spec *spec, int as_root, int lifeline)
{
	int emulator = -1;
	if (spec->emulator != NULL) check(emulator = open(spec->emulator, O_RDONLY | O_CLOEXEC), "open %s", spec->emulator);
	make_root(spec, as_root);
	if (!spec->network) interface_up("lo");
	prepare_start(spec);
	if (as_root) {
		check(setgroups(spec->device_gid != 0, &spec->device_gid), "setgroups");
		check(setresgid(spec->gid, spec->gid, spec->gid), "setresgid %u", spec->gid);
		check(setresuid(spec->uid, spec->uid, spec->uid), "setresuid %u", spec->uid);
		check(prctl(PR_SET_DUMPABLE, 1, 0, 0, 0), "set dumpable"); /* otherwise root owns /proc/self */
	}
	uid_t uid = as_root ? spec->uid : 0; /* main() made this process root of its own user namespace */
	gid_t gid = as_root ? spec->gid : 0;
	if (emulator >= 0) {
		/* Register the emulator as root of an intermediate namespace. The build's nested namespace inherits it. */
		enter_user_namespace(0, 0, uid, gid, CLONE_NEWNS);
		register_emulator(spec, emulator);
		uid = gid = 0;
	}
	gid_t inner_gid = spec->inner_gid == 0 ? INNER_ID : spec->inner_gid;
	enter_user_namespace(INNER_ID, inner_gid, uid, gid, 0);
	drop_rights(spec, as_root);
	check(prctl(PR_SET_DUMPABLE, 0, 0, 0, 0), "set not dumpable"); /* the build may not trace its init */
	/* Changing credentials clears the parent-death signal, so set it last. The poll detects an earlier death. */
	check(prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0), "set the parent-death signal");
	struct pollfd parent[] = {{.fd = lifeline, .events = POLLIN}, {.fd = STATUS_FD}};
	if (poll(parent, 2, 0) != 0) _exit(125);
	close(lifeline);

	run_and_reap(spec, 1);
}

static long long cpu_ms(const struct rusage *usage)
{
	return 1000LL * (usage->ru_utime.tv_sec + usage->ru_stime.tv_sec) +
		(usage->ru_utime.tv_usec + usage->ru_stime.tv_usec) / 1000;
}

/* Starts the init, and waits for it. */
static void run_monitor(const struct spec *spec, int as_root)
{
	check(prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0), "set the parent-death signal");
	if (getppid() != spec->parent) fail("the executor %d is gone", spec->parent);
	int lifeline[2];
	check(pipe2(lifeline, O_CLOEXEC), "make a pipe");
	pid_t init = fork();
	check(init, "fork the init");
	if (init == 0) {
		close(lifeline[1]);
		run_init(spec, as_root, lifeline[0]);
		_exit(0);
	}
	int status;
	struct rusage usage;
	while (wait4(init, &status, 0, &usage) < 0)
		if (errno != EINTR) fail_errno("wait for the init");
	if (spec->terminal) tcsetpgrp(STDIN_FILENO, getpgrp());
	tell("usage", "%lld %lld", cpu_ms(&usage), 1024LL * usage.ru_maxrss);
}

/* Closes all descriptors from `first` on. Unsandboxed builds also run where close_range (Linux 5.9) is missing. */
static void close_from(int first)
{
	if (syscall(NR_CLOSE_RANGE, (unsigned)first, ~0u, 0u) == 0) return;
	DIR *open_files = opendir("/proc/self/fd");
	if (open_files == NULL) fail_errno("list the open descriptors");
	for (const struct dirent *entry; (entry = readdir(open_files)) != NULL;) {
		int fd = (int)strtol(entry->d_name, NULL, 10);
		if (fd >= first && fd != dirfd(open_files)) close(fd);
	}
	closedir(open_files);
}

#include "build-log.c"
#include "spare-namespaces.c"
#include "sweeper.c"

/* Runs the build in its sandbox, and waits for it. */
static int wall_in(struct spec *spec)
{
	/* Hide the daemon's session keyring from the build. */
	if (syscall(SYS_keyctl, 1 /* join a session keyring */, NULL) < 0 && errno != ENOSYS)
		fail_errno("leave the session keyring (a container needs seccomp=unconfined)");

	int as_root = spec->uid != geteuid();
	if (spec->shared_size > 0 && !take_places(spec)) spec->shared_size = 0;
	int namespaces = (spec->shared_size > 0 ? 0 : CLONE_NEWNS) | CLONE_NEWIPC | CLONE_NEWUTS |
		(spec->is_init ? 0 : CLONE_NEWPID) | (spec->network || spec->has_network ? 0 : CLONE_NEWNET);
	/* This must precede the new PID namespace, while child PIDs still match /proc. */
	if (as_root && needs_id_map(spec)) spec->id_map = open_id_map(spec);
	if (as_root) check(unshare(namespaces), "unshare namespaces as root (a container needs the capability SYS_ADMIN)");
	/* Mounting devpts needs a root user in the namespace. */
	else enter_user_namespace(0, 0, spec->uid, spec->gid, namespaces);
	struct network network = spec->offers_network ? watch_network() : (struct network){-1, -1, -1};
	if (spec->shared_size > 0) enter_shared_root(spec);
	if (spec->has_root) close(SHARED_ROOT_FD);
	if (spec->is_init) run_init(spec, as_root, SPAWNER_FD);
	else run_monitor(spec, as_root);
	if (spec->offers_network) offer_network(network);
	if (spec->is_init) leave_mounts(spec);
	return 0;
}

#include "pauses.c"
#include "spawner.c"
#include "file-watcher.c"

int main(int count, char **arguments)
{
	if (getenv("MESH_WATCHER") != NULL && count > 1) watch_files(arguments + 1);
	close_from(STATUS_FD + 1);
	check(fcntl(STATUS_FD, F_SETFD, FD_CLOEXEC), "find the descriptor of the specification");
	if (getenv("MESH_SPAWNER") != NULL) serve();
	struct spec spec = {.id_map = -1};
	read_spec(&spec, STATUS_FD);
	parse_spec(&spec);
	if (spec.terminal) handle_terminal(SIG_IGN);
	return wall_in(&spec);
}
