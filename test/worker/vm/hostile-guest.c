/*
 * Plays a hostile guest against the parts of mesh-vm that read what a guest sends. It runs in a directory with `share`.
 *
 *   stream TOP LIMIT PIECE   unpacks stdin in pieces of that size, and prints the state of the stream
 *   walk NAME…               looks the names up, each below the last, and prints what it can read there
 *   call                     replaces the interrupt descriptor of a queue, and prints its count of interrupts
 *   fuzz SEED COUNT          sends requests with random damage, and prints how many were answered and refused
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/fuse.h>
#include <linux/virtio_config.h>
#include <linux/virtio_ring.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define SHARE "share"
#define CREDENTIALS "credentials"

static jmp_buf refusal;

__attribute__((noreturn)) static void give_up(const char *what)
{
	(void)what;
	longjmp(refusal, 1);
}

#include "../../../src/worker/vm/channels.h"
#include "../../../src/worker/sandbox/report.c"
#include "../../../src/worker/vm/host/vhost-user.c"
#include "../../../src/worker/vm/host/output-stream.c"
#include "../../../src/worker/vm/host/file-server.c"

static void read_channel(enum channel channel, const struct request *request, uint64_t unique, size_t size)
{
	answer(request, unique, 0, CHANNEL_NAMES[channel], MIN(size, 5));
}

static void write_channel(enum channel channel, const unsigned char *bytes, size_t count)
{
	volatile unsigned sum = channel;
	while (count > 0) sum += bytes[--count];
}

/* Heap-allocated, so that the sanitizer catches out-of-bounds accesses. */
static struct memory {
	struct vring_desc table[4];
	struct {
		uint16_t flags, index, ring[4];
	} available;
	struct {
		uint16_t flags, index;
		struct vring_used_elem ring[4];
	} used;
	struct {
		struct fuse_in_header head;
		union {
			struct fuse_read_in read;
			char name[512];
		};
	} in;
	struct {
		struct fuse_out_header head;
		union {
			struct fuse_entry_out entry;
			char bytes[4096];
		};
	} out;
} * memory;

static void put_request(uint32_t opcode, uint64_t node, const char *name)
{
	*memory = (struct memory){
		.table = {{offsetof(struct memory, in), sizeof memory->in, VRING_DESC_F_NEXT, 1},
			{offsetof(struct memory, out), sizeof memory->out, VRING_DESC_F_WRITE, 0}},
		.available = {.index = 1},
		.in = {.head = {.opcode = opcode, .nodeid = node}, .read = {.size = 1000}},
	};
	if (opcode == FUSE_LOOKUP) strcpy(memory->in.name, name);
	if (opcode == FUSE_WRITE) memory->in.read.size = sizeof memory->in.name - sizeof(struct fuse_write_in);
}

/* Returns the errno of the answer, or -1 where the guest was given up. */
static int send_request(void)
{
	static struct request request;
	struct queue queue = {4, offsetof(struct memory, table), offsetof(struct memory, available),
		offsetof(struct memory, used), 0, 0, 0, -1};
	if (setjmp(refusal) != 0) return -1;
	if (next_request(&queue, &request)) serve(&request);
	/* A damaged descriptor may put any bytes of an answer here, also those of INT_MIN. */
	return (int)-(unsigned)memory->out.head.error;
}

static void walk(char **names)
{
	uint64_t node = FUSE_ROOT_ID;
	for (; *names != NULL; names++) {
		put_request(FUSE_LOOKUP, node, *names);
		int error = send_request();
		if (error != 0 || (node = memory->out.entry.nodeid) == 0)
			return (void)puts(strerror(error == 0 ? ENOENT : error));
	}
	put_request(FUSE_WRITE, node, "");
	if (send_request() != EROFS) return (void)puts("it can be written");
	put_request(FUSE_READ, node, "");
	int error = send_request();
	puts(error == 0 ? memory->out.bytes : strerror(error));
}

static void fuzz(unsigned seed, unsigned count)
{
	static const uint32_t OPCODES[] = {FUSE_LOOKUP, FUSE_LOOKUP, FUSE_GETATTR, FUSE_READLINK, FUSE_OPEN, FUSE_READ,
		FUSE_WRITE, FUSE_READDIR, FUSE_READDIRPLUS, FUSE_INIT, FUSE_STATFS};
	static const char *const NAMES[] = {"dir", "file", "link", "..", "outputs", "secret"};
	unsigned refused = 0;
	srandom(seed);
	for (unsigned i = 0; i < count; i++) {
		put_request(OPCODES[(size_t)random() % (sizeof OPCODES / sizeof *OPCODES)],
			(uint64_t)random() % (share.count + 1), NAMES[random() % 6]);
		for (long damage = random() % 4; damage > 0; damage--)
			((unsigned char *)memory)[(size_t)random() % (offsetof(struct memory, in) + 96)] =
				(unsigned char)(random() >> random() % 31);
		refused += send_request() < 0;
		if (memmem(memory, sizeof *memory, "top secret", 10) != NULL) fail("a file outside of the share was read");
	}
	printf("%u %u\n", count - refused, refused);
}

static void unpack(const char *top, uint64_t limit, size_t piece)
{
	static const char *const STATES[] = {"open", "ended", "malformed", "too large"};
	static struct stream stream;
	unsigned char *bytes = malloc(piece);
	open_stream(&stream, top, limit);
	for (size_t count; (count = fread(bytes, 1, piece, stdin)) > 0;) take_stream(&stream, bytes, count);
	free(bytes);
	puts(STATES[stream.state]);
}

static void replace_call(void)
{
	eventfd_t count = 0;
	int fd = eventfd(0, EFD_NONBLOCK);
	set_up_queue(-1, &(struct vhost_message){.request = SET_VRING_CALL}, fd);
	eventfd_read(fd, &count);
	printf("%d\n", (int)count);
}

int main(int count, char **words)
{
	dup2(STDERR_FILENO, STATUS_FD);
	memory = malloc(sizeof *memory);
	device.region_count = 1;
	device.regions[0].size = sizeof *memory;
	device.mapped[0] = (unsigned char *)memory;
	open_share(1000);
	if (count == 5 && !strcmp(words[1], "stream"))
		unpack(words[2], strtoull(words[3], NULL, 10), (size_t)atoi(words[4]));
	else if (!strcmp(words[1], "walk")) walk(words + 2);
	else if (!strcmp(words[1], "call")) replace_call();
	else fuzz((unsigned)atoi(words[2]), (unsigned)atoi(words[3]));
	return 0;
}
