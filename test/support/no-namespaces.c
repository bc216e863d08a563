/*
 * no-namespaces docker|ubuntu|linux-5.4 COMMAND...: runs a command as on a machine that allows no sandbox.
 *
 * docker: of the calls that Docker's default seccomp profile refuses, those that a build tool might make fail here too,
 * and root has only Docker's default capabilities (https://docs.docker.com/engine/security/seccomp/).
 * ubuntu: namespaces can be created, but nothing can be mounted in them, as for an ordinary user of Ubuntu 24.04.
 * linux-5.4: the later calls that the sandbox uses do not exist.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <stddef.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))
#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define FAIL(error) BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | (error))
#define ALLOW BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)
#define REFUSE(call, error) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_##call, 0, 1), FAIL(error)
#define REFUSE_MOUNTS(error) \
	REFUSE(mount, error) \
	, REFUSE(umount2, error) \
	, REFUSE(pivot_root, error) \
	, REFUSE(open_tree, error) \
	, REFUSE(move_mount, error) \
	, REFUSE(fsopen, error) \
	, REFUSE(fspick, error) \
	, REFUSE(mount_setattr, error)
#define NAMESPACES \
	(CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNET)
/* CapBnd in /proc/self/status of a container. */
#define DOCKER_CAPABILITIES 0xa80425fbULL

static struct sock_filter docker[] = {
	LOAD(nr),
	REFUSE_MOUNTS(EPERM),
	REFUSE(unshare, EPERM),
	REFUSE(setns, EPERM),
	REFUSE(sethostname, EPERM),
	REFUSE(keyctl, EPERM),
	REFUSE(add_key, EPERM),
	REFUSE(request_key, EPERM),
	REFUSE(bpf, EPERM),
	REFUSE(fanotify_init, EPERM),
	REFUSE(io_uring_setup, EPERM),
	REFUSE(kcmp, EPERM),
	REFUSE(perf_event_open, EPERM),
	REFUSE(pidfd_getfd, EPERM),
	REFUSE(userfaultfd, EPERM),
	/* A filter cannot read the flags of clone3. After this error, the C library calls clone. */
	REFUSE(clone3, ENOSYS),
	BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_clone, 0, 3),
	LOAD(args[0]),
	BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, NAMESPACES, 0, 1),
	FAIL(EPERM),
	ALLOW,
};

static struct sock_filter ubuntu[] = {LOAD(nr), REFUSE_MOUNTS(EACCES), REFUSE(sethostname, EPERM), ALLOW};

static struct sock_filter old[] = {LOAD(nr), REFUSE(close_range, ENOSYS), REFUSE(mount_setattr, ENOSYS), ALLOW};

static void drop_capabilities(void)
{
	for (int bit = 0; bit <= CAP_LAST_CAP; bit++)
		if (!(DOCKER_CAPABILITIES >> bit & 1) && prctl(PR_CAPBSET_READ, bit) == 1 && prctl(PR_CAPBSET_DROP, bit) < 0)
			err(125, "drop the capability %d", bit);
}

int main(int count, char **arguments)
{
	if (count < 3 ||
		(strcmp(arguments[1], "docker") && strcmp(arguments[1], "ubuntu") && strcmp(arguments[1], "linux-5.4")))
		errx(125, "usage: no-namespaces docker|ubuntu|linux-5.4 COMMAND...");
	struct sock_fprog filter = {COUNT(ubuntu), ubuntu};
	if (!strcmp(arguments[1], "linux-5.4")) filter = (struct sock_fprog){COUNT(old), old};
	if (!strcmp(arguments[1], "docker")) {
		filter = (struct sock_fprog){COUNT(docker), docker};
		if (geteuid() == 0) drop_capabilities();
	}
	if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0 || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) < 0)
		err(125, "install the seccomp filter");
	execvp(arguments[2], arguments + 2);
	err(127, "%s", arguments[2]);
}
