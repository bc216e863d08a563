/*
 * Namespaces that serve more than one sealed build of a daemon that is root; part of mesh-sandbox.c. The first process
 * of a build hands them to the spawner, which gives them to later builds.
 *
 * A network namespace takes a tenth of the time of a small build to make and remove, much of it under locks of the whole
 * kernel. It belongs to the host, so a build can do nothing in it but use sockets. That of a build that has sent no packet
 * and left no socket serves the next one.
 *
 * The tools, devices and files of /etc that most builds see take a fifth of that time. They are put together once, in a
 * read-only root. No build runs in the mount namespace that has it: each gets a copy. The mounts of the host have left that
 * namespace, so no build waits for the kernel to remove them.
 */
#include <linux/nsfs.h>

/* The number of network namespaces that are kept; a further one is closed. */
#define SPARE_NETWORKS_MAX 64
/* A shared root serves for so long. It does not show a file of the host that is replaced meanwhile. */
#define SHARED_ROOT_MS 1000

/* ---- in the first process of a build ---- */

/* The namespace of this process, and the files that tell what happened in it. */
struct network { int namespace, devices, sockets; };

/* To be called while /proc is that of the host. */
static struct network watch_network(void)
{
	return (struct network){
		open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC),
		open("/proc/self/net/dev", O_RDONLY | O_CLOEXEC),
		open("/proc/self/net/sockstat", O_RDONLY | O_CLOEXEC),
	};
}

/* Whether the file has the number 0 behind the label. */
static int counts_none(int fd, const char *label)
{
	char text[4096];
	ssize_t count = read(fd, text, sizeof text - 1);
	text[count < 0 ? 0 : count] = 0;
	const char *at = strstr(text, label);
	unsigned long long number;
	return at != NULL && sscanf(at + strlen(label), "%llu", &number) == 1 && number == 0;
}

union one_descriptor { struct cmsghdr head; char bytes[CMSG_SPACE(sizeof(int))]; };

/* Never waits. Where it fails, the namespace ends with this process. */
static void offer(int socket, int namespace, char *line)
{
	union one_descriptor control = {.head = {.cmsg_len = CMSG_LEN(sizeof(int)), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS}};
	memcpy(CMSG_DATA(&control.head), &namespace, sizeof(int));
	struct iovec bytes = {line, strlen(line)};
	struct msghdr message = {.msg_iov = &bytes, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
	sendmsg(socket, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
}

/* To be called when no process of the build is alive. */
static void offer_network(struct network network)
{
	if (counts_none(network.devices, " lo:") && counts_none(network.sockets, "sockets: used")) offer(STATUS_FD, network.namespace, "network\n");
}

static void unshare_mounts(void)
{
	check(unshare(CLONE_NEWNS), "unshare namespaces as root (a container needs the capability SYS_ADMIN)");
}

/* Leaves this process at the top of its own copy of the shared root, which it makes if there is none. */
static void enter_shared_root(const struct spec *spec)
{
	if (!spec->has_root || setns(SHARED_ROOT_FD, CLONE_NEWNS) < 0) {
		unshare_mounts();
		int namespace = open("/proc/self/ns/mnt", O_RDONLY | O_CLOEXEC);
		make_shared_root(spec);
		if (namespace >= 0) offer(STATUS_FD, namespace, "root\n");
		close(namespace);
	}
	unshare_mounts();
}

/* ---- in the spawner ---- */

static int spare_networks[SPARE_NETWORKS_MAX], spare_network_count;
/* -1 where there is none. */
static int shared_root = -1;
static int64_t shared_root_until_ms, last_start_ms;

/* Like read(), and keeps a namespace that comes with the bytes. */
static ssize_t read_report(int report, char *bytes, size_t size)
{
	union one_descriptor control;
	struct iovec room = {bytes, size};
	struct msghdr message = {.msg_iov = &room, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
	ssize_t count = recvmsg(report, &message, MSG_CMSG_CLOEXEC);
	if (count <= 0 || CMSG_FIRSTHDR(&message) == NULL || control.head.cmsg_type != SCM_RIGHTS) return count;
	int namespace;
	memcpy(&namespace, CMSG_DATA(&control.head), sizeof namespace);
	int type = ioctl(namespace, NS_GET_NSTYPE);
	if (type == CLONE_NEWNET && spare_network_count < SPARE_NETWORKS_MAX) spare_networks[spare_network_count++] = namespace;
	else if (type == CLONE_NEWNS && shared_root < 0) {
		shared_root = namespace;
		shared_root_until_ms = now_ms() + SHARED_ROOT_MS;
	} else close(namespace);
	return count;
}

/* -1 where there is none. The caller closes it. */
static int take_network(void)
{
	return spare_network_count == 0 ? -1 : spare_networks[--spare_network_count];
}

/* Of the new process. Making a root to share costs more than making one's own, so a build after a pause shares none. */
static void choose_root(struct spec *spec)
{
	if (spec->shared_size == 0) return;
	if (shared_root >= 0) spec->has_root = 1;
	else if (now_ms() - last_start_ms >= SHARED_ROOT_MS) spec->shared_size = 0;
}

/* Drops the shared root when its time is over, and returns the milliseconds until then; -1: there is none. */
static int expire_root(void)
{
	int64_t left = shared_root_until_ms - now_ms();
	if (left <= 0 && shared_root >= 0) {
		close(shared_root);
		shared_root = -1;
	}
	return shared_root < 0 ? -1 : (int)left;
}
