/*
 * linux-5.15 COMMAND...: runs a command with the system calls of that kernel, as Ubuntu 22.04 has it. Later calls do
 * not exist, and overlayfs refuses ID-mapped layers. Needs root.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/mount.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <stddef.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define LAST_CALL 448
#define PIDS_MAX (1 << 22)

static void peek(const struct seccomp_notif *call, int argument, void *to, size_t size)
{
	struct iovec local = {to, size}, remote = {(void *)call->data.args[argument], size};
	process_vm_readv(call->pid, &local, 1, &remote, 1, 0);
}

/* Answers the mount calls until the command has ended. */
static void supervise(int listener, int command)
{
	static char has_mapped[PIDS_MAX];
	struct pollfd waits[] = {{.fd = listener, .events = POLLIN}, {.fd = command, .events = POLLIN}};
	while (poll(waits, 2, -1) > 0 && waits[1].revents == 0) {
		struct seccomp_notif call = {0};
		if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) continue;
		struct mount_attr attributes = {0};
		char type[9] = "";
		if (call.data.nr == SYS_mount) peek(&call, 2, type, 8);
		else peek(&call, 3, &attributes, sizeof attributes);
		if (attributes.attr_set & MOUNT_ATTR_IDMAP) has_mapped[call.pid] = 1;
		struct seccomp_notif_resp answer = {.id = call.id};
		if (has_mapped[call.pid] && !strcmp(type, "overlay")) answer.error = -EINVAL, has_mapped[call.pid] = 0;
		else answer.flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
		ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
	}
	_exit(0);
}

int main(int count, char **arguments)
{
	struct sock_filter rules[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
		BPF_JUMP(BPF_JMP | BPF_JGT | BPF_K, LAST_CALL, 4, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_mount, 2, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_mount_setattr, 1, 0),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
	};
	struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
	int self = syscall(SYS_pidfd_open, getpid(), 0);
	int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
	if (count < 2 || self < 0 || listener < 0) return 125;
	if (fork() == 0) supervise(listener, self);
	execvp(arguments[1], arguments + 1);
	return 127;
}
