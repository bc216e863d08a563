/*
 * The back end of a virtio-fs device, as QEMU's vhost-user protocol defines it (docs/interop/vhost-user.rst there): it
 * maps the memory of the guest and takes requests from its queues. Part of mesh-vm.c.
 *
 * The guest may change its memory at any moment, so each descriptor is copied before it is checked.
 */

#define REGIONS_MAX 8
#define QUEUE_COUNT 2 /* the first queue's messages need no response */
#define QUEUE_SIZE_MAX 1024

enum vhost_request {
	GET_FEATURES = 1,
	SET_FEATURES,
	SET_OWNER,
	RESET_OWNER,
	SET_MEM_TABLE,
	SET_VRING_NUM = 8,
	SET_VRING_ADDR,
	SET_VRING_BASE,
	GET_VRING_BASE,
	SET_VRING_KICK,
	SET_VRING_CALL,
	SET_VRING_ERR,
	GET_PROTOCOL_FEATURES,
	SET_PROTOCOL_FEATURES,
	SET_VRING_ENABLE = 18,
};
/* QEMU 7.2 allows no region of memory to a back end that lacks this feature. */
#define HAS_PROTOCOL_FEATURES (1ull << 30)
#define VHOST_REPLY 5u /* version 1, and the flag of a reply */

struct region {
	uint64_t guest_address, size, qemu_address, offset;
};

struct vhost_message {
	uint32_t request, flags, size;
	union {
		uint64_t value;
		struct {
			uint32_t queue, number;
		} state;
		struct {
			uint32_t queue, flags;
			uint64_t descriptors, used, available, log;
		} ring;
		struct {
			uint32_t count, padding;
			struct region regions[REGIONS_MAX];
		} memory;
	} __attribute__((packed)) body;
} __attribute__((packed));
#define VHOST_HEAD_BYTES offsetof(struct vhost_message, body)

struct queue {
	unsigned size;
	/* Ring addresses in QEMU's address space, since the regions may be remapped. */
	uint64_t descriptors, available, used;
	uint16_t next_available, next_used;
	int kick, call;
};

/* A descriptor chain: the guest's input buffers, followed by the response buffers. */
struct request {
	struct queue *queue;
	uint16_t head;
	int in_count, count;
	struct iovec parts[QUEUE_SIZE_MAX];
};

static struct {
	unsigned region_count;
	struct region regions[REGIONS_MAX];
	unsigned char *mapped[REGIONS_MAX];
	struct queue queues[QUEUE_COUNT];
} device = {.queues = {{.kick = -1, .call = -1}, {.kick = -1, .call = -1}}};

static void *translate(uint64_t address, uint64_t length, int is_of_guest)
{
	for (unsigned i = 0; i < device.region_count; i++) {
		const struct region *region = &device.regions[i];
		uint64_t at = address - (is_of_guest ? region->guest_address : region->qemu_address);
		if (at < region->size && length <= region->size - at) return device.mapped[i] + region->offset + at;
	}
	give_up("used memory that it does not have");
}

static void map_regions(const struct vhost_message *message, const int *fds, unsigned fd_count)
{
	if (message->body.memory.count != fd_count)
		fail("QEMU has sent %u files for %u regions of memory", fd_count, message->body.memory.count);
	for (unsigned i = 0; i < device.region_count; i++)
		munmap(device.mapped[i], device.regions[i].offset + device.regions[i].size);
	for (unsigned i = 0; i < fd_count; i++) {
		struct region region = device.regions[i] = message->body.memory.regions[i];
		device.mapped[i] =
			mmap(NULL, region.offset + region.size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_NORESERVE, fds[i], 0);
		if (device.mapped[i] == MAP_FAILED) fail_errno("map the memory of the guest");
		close(fds[i]);
	}
	device.region_count = fd_count;
}

/* Receives a message. Returns the number of attached descriptors, or -1 if QEMU has exited. */
static int receive_message(int socket, struct vhost_message *message, int *fds)
{
	union {
		struct cmsghdr head;
		char bytes[CMSG_SPACE(REGIONS_MAX * sizeof(int))];
	} control;
	struct iovec head = {message, VHOST_HEAD_BYTES};
	struct msghdr received = {
		.msg_iov = &head, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
	if (recvmsg(socket, &received, MSG_WAITALL | MSG_CMSG_CLOEXEC) != VHOST_HEAD_BYTES) return -1;
	if (message->size > sizeof message->body) fail("QEMU has sent a vhost-user message of %u bytes", message->size);
	if (message->size > 0 && recv(socket, &message->body, message->size, MSG_WAITALL) != message->size) return -1;
	struct cmsghdr *rights = CMSG_FIRSTHDR(&received);
	size_t size = rights == NULL ? 0 : rights->cmsg_len - CMSG_LEN(0);
	if (size > 0) memcpy(fds, CMSG_DATA(rights), size);
	return (int)(size / sizeof(int));
}

static void send_reply(int socket, struct vhost_message *message)
{
	message->flags = VHOST_REPLY;
	message->size = sizeof message->body.value;
	send(socket, message, VHOST_HEAD_BYTES + message->size, MSG_NOSIGNAL);
}

static void replace_fd(int *place, int fd)
{
	if (*place >= 0) close(*place);
	*place = fd;
}

static void set_up_queue(int socket, struct vhost_message *message, int fd)
{
	unsigned index = message->body.state.queue & 0xff, number = message->body.state.number;
	if (index >= QUEUE_COUNT) fail("QEMU has named the queue %u", index);
	struct queue *queue = &device.queues[index];
	switch (message->request) {
	case SET_VRING_NUM:
		if (number == 0 || number > QUEUE_SIZE_MAX) give_up("asked for a queue of a wrong size");
		queue->size = number;
		break;
	case SET_VRING_ADDR:
		queue->descriptors = message->body.ring.descriptors;
		queue->available = message->body.ring.available;
		queue->used = message->body.ring.used;
		break;
	case SET_VRING_BASE: queue->next_available = queue->next_used = (uint16_t)number; break;
	case GET_VRING_BASE:
		replace_fd(&queue->kick, -1);
		message->body.state.number = queue->next_available;
		send_reply(socket, message);
		break;
	case SET_VRING_KICK: replace_fd(&queue->kick, fd); break;
	case SET_VRING_CALL:
		replace_fd(&queue->call, fd);
		/* QEMU does not wait for this message to be handled, so an interrupt may have gone to the old descriptor. */
		if (fd >= 0) eventfd_write(fd, 1);
		break;
	default: replace_fd(&fd, -1);
	}
}

/* Returns 0 when QEMU has gone. No optional feature is offered, so QEMU sends only the basic messages. */
static int take_vhost_message(int socket)
{
	struct vhost_message message = {0};
	int fds[REGIONS_MAX] = {-1};
	int fd_count = receive_message(socket, &message, fds);
	if (fd_count < 0) return 0;
	if (message.request == GET_FEATURES || message.request == GET_PROTOCOL_FEATURES) {
		message.body.value = message.request == GET_FEATURES ? 1ull << VIRTIO_F_VERSION_1 | HAS_PROTOCOL_FEATURES : 0;
		send_reply(socket, &message);
	} else if (message.request == SET_MEM_TABLE) map_regions(&message, fds, (unsigned)fd_count);
	else if (message.request >= SET_VRING_NUM && message.request <= SET_VRING_ERR)
		set_up_queue(socket, &message, fds[0]);
	else if (message.request > RESET_OWNER && message.request != SET_PROTOCOL_FEATURES &&
		message.request != SET_VRING_ENABLE)
		fail("QEMU has sent the unknown vhost-user message %u", message.request);
	return 1;
}

/* Takes the next request from a queue. Returns 0 if it is empty. */
static int next_request(struct queue *queue, struct request *request)
{
	if (queue->kick < 0 || queue->size == 0) return 0;
	volatile struct vring_avail *available =
		translate(queue->available, sizeof *available + queue->size * sizeof(uint16_t), 0);
	if (available->idx == queue->next_available) return 0;
	__atomic_thread_fence(__ATOMIC_ACQUIRE);
	volatile struct vring_desc *table = translate(queue->descriptors, queue->size * sizeof *table, 0);
	request->queue = queue;
	request->head = available->ring[queue->next_available++ % queue->size];
	request->in_count = request->count = 0;
	for (unsigned at = request->head;;) {
		if (at >= queue->size || request->count == QUEUE_SIZE_MAX) give_up("sent a malformed request");
		struct vring_desc descriptor = {table[at].addr, table[at].len, table[at].flags, table[at].next};
		if (!(descriptor.flags & VRING_DESC_F_WRITE) && request->in_count++ != request->count)
			give_up("sent a malformed request");
		request->parts[request->count++] =
			(struct iovec){translate(descriptor.addr, descriptor.len, 1), descriptor.len};
		if (!(descriptor.flags & VRING_DESC_F_NEXT)) return 1;
		at = descriptor.next;
	}
}

/* Gives the descriptors back to the guest, with `length` bytes written into them. */
static void finish_request(const struct request *request, size_t length)
{
	struct queue *queue = request->queue;
	volatile struct vring_used *used =
		translate(queue->used, sizeof *used + queue->size * sizeof(struct vring_used_elem), 0);
	unsigned at = queue->next_used++ % queue->size;
	used->ring[at].id = request->head;
	used->ring[at].len = (uint32_t)length;
	__atomic_thread_fence(__ATOMIC_RELEASE);
	used->idx = queue->next_used;
	if (queue->call >= 0) eventfd_write(queue->call, 1);
}
