/*
 * The sweeper: a child of the spawner that removes the mounts of finished builds.
 *
 * The last process to release a mount namespace waits until every CPU has stopped using its mounts, which takes 10% of
 * a small build. So an init sends its namespace here before it exits.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/statfs.h>
#include <unistd.h>

#include "sweeper.h"
#include "spare-namespaces.h"
#include "spec.h"
#include "system-calls.h"

/* How long the sweeper leaves a namespace in its socket, so that the init can exit first. */
#define SWEEP_MS 20

void leave_mounts(const struct spec *spec)
{
	struct statfs memory;
	if (spec->credential_count > 0 || statfs("/dev/shm", &memory) < 0 || memory.f_ffree + 1 != memory.f_files) return;
	int namespace = open("/proc/self/ns/mnt", O_RDONLY | O_CLOEXEC);
	if (namespace >= 0) offer(SWEEPER_FD, namespace, ".");
}

/* The sweeper's main loop. Each byte carries a namespace, which the kernel releases when the byte is read. */
__attribute__((noreturn)) static void sweep(void)
{
	struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
	for (int count; poll(&input, 1, -1) == 1 && ioctl(input.fd, FIONREAD, &count) == 0 && count > 0;) {
		poll(NULL, 0, SWEEP_MS);
		for (char byte; count > 0 && read(input.fd, &byte, 1) == 1;) count--;
	}
	_exit(0);
}

int start_sweeper(void)
{
	int ends[2];
	if (geteuid() != 0 || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0) return -1;
	if (fork() == 0) {
		prctl(PR_SET_NAME, "mesh-sweeper", 0, 0, 0);
		/* The working directory identifies a spawner. */
		if (chdir("/") < 0 || dup2(ends[0], STDIN_FILENO) < 0) _exit(1);
		close_from(1);
		sweep();
	}
	close(ends[0]);
	return ends[1];
}
