/*
 * Network namespaces that serve one sealed build after the other; part of mesh-sandbox.c.
 *
 * A namespace takes a tenth of the time of a small build to make and remove, much of it under locks of the whole
 * kernel. As root it belongs to the host, so a build can do nothing in it but use sockets. The monitor of a build that
 * has sent no packet and left no socket hands its namespace to the spawner, which gives it to the next build.
 */

/* The number of namespaces that are kept; a further one is closed. */
#define SPARE_NETWORKS_MAX 64

/* ---- in the monitor ---- */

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

/* To be called when no process of the build is alive. */
static void offer_network(struct network network)
{
	if (!counts_none(network.devices, " lo:") || !counts_none(network.sockets, "sockets: used")) return;
	union one_descriptor control = {.head = {.cmsg_len = CMSG_LEN(sizeof(int)), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS}};
	memcpy(CMSG_DATA(&control.head), &network.namespace, sizeof(int));
	struct iovec line = {"network\n", 8};
	struct msghdr message = {.msg_iov = &line, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
	sendmsg(STATUS_FD, &message, MSG_NOSIGNAL); /* where it fails, the next build makes a namespace */
}

/* ---- in the spawner ---- */

static int spare_networks[SPARE_NETWORKS_MAX], spare_network_count;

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
	if (spare_network_count < SPARE_NETWORKS_MAX) spare_networks[spare_network_count++] = namespace;
	else close(namespace);
	return count;
}

/* -1 where there is none. The caller closes it. */
static int take_network(void)
{
	return spare_network_count == 0 ? -1 : spare_networks[--spare_network_count];
}
