/*
 * A read-only FUSE server that exports SHARE to the guest; part of mesh-vm.c. virtiofsd would need privileges or user
 * namespaces, and the sandbox has neither.
 *
 * The directory is immutable while the guest runs, so the guest may cache all responses. Nodes are created only for
 * entries of real directories, which prevents symlink traversal and bounds their number.
 */

#define TRANSFER_BYTES_MAX (1024 * 1024)
#define CACHED_SECONDS (365 * 24 * 3600)
#define BUCKET_COUNT 65536
#define OPEN_FILES_MAX 64
#define DEVICES_MAX 255
/* The channels are the nodes that follow the root. */
#define FIRST_CHANNEL (FUSE_ROOT_ID + 1)
#define FIRST_FILE (FIRST_CHANNEL + CHANNEL_COUNT)

struct node {
	char *path;
	mode_t type;
	uint32_t next; /* next node in the hash bucket */
};

static struct {
	/* The build's user in the guest. It owns the image's files, and the files that it would own in a sandbox. */
	uint32_t owner;
	struct node *nodes;
	uint32_t count, room, buckets[BUCKET_COUNT];
	struct {
		uint32_t node;
		int fd;
	} open[OPEN_FILES_MAX];
	dev_t devices[DEVICES_MAX];
	unsigned device_count;
} share;

/* Defined in mesh-vm.c. A read may be answered asynchronously. */
static void read_channel(enum channel channel, const struct request *request, uint64_t unique, size_t size);
static void write_channel(enum channel channel, const unsigned char *bytes, size_t count);

static uint32_t add_node(const char *path, mode_t type, uint32_t next)
{
	if (share.count == share.room)
		share.nodes = realloc(share.nodes, (share.room = 2 * share.room + 1024) * sizeof *share.nodes);
	char *copy = strdup(path);
	if (share.nodes == NULL || copy == NULL) fail("no memory for the files of the guest");
	share.nodes[share.count] = (struct node){copy, type, next};
	return share.count++;
}

static void open_share(uint32_t owner)
{
	share.owner = owner;
	add_node("", 0, 0);
	add_node(SHARE, S_IFDIR, 0);
	for (int i = 0; i < CHANNEL_COUNT; i++) add_node("", S_IFREG, 0);
}

static int is_channel(uint64_t id)
{
	return id >= FIRST_CHANNEL && id < FIRST_FILE;
}

static uint32_t node_at(const char *path, mode_t type)
{
	uint32_t hash = 2166136261u; /* FNV-1a */
	for (const char *at = path; *at != 0; at++) hash = (hash ^ (unsigned char)*at) * 16777619u;
	uint32_t *bucket = &share.buckets[hash % BUCKET_COUNT];
	for (uint32_t id = *bucket; id != 0; id = share.nodes[id].next)
		if (!strcmp(share.nodes[id].path, path)) return id;
	return *bucket = add_node(path, type, *bucket);
}

/* Returns an inode number that is shared by hard links, and distinct across file systems. */
static uint64_t inode_of(const struct stat *stat)
{
	unsigned at = 0;
	while (at < share.device_count && share.devices[at] != stat->st_dev) at++;
	if (at == share.device_count && at < DEVICES_MAX) share.devices[share.device_count++] = stat->st_dev;
	return stat->st_ino ^ (uint64_t)at << 48;
}

static struct fuse_attr attributes_of(const char *path, const struct stat *stat)
{
	int is_own =
		share.owner == 0 || stat->st_uid == geteuid() || !strncmp(path, SHARE "/layers/", sizeof SHARE "/layers/" - 1);
	return (struct fuse_attr){
		.ino = inode_of(stat),
		.size = (uint64_t)stat->st_size,
		.blocks = (uint64_t)stat->st_blocks,
		.blksize = 4096,
		.atime = (uint64_t)stat->st_atim.tv_sec,
		.atimensec = (uint32_t)stat->st_atim.tv_nsec,
		.mtime = (uint64_t)stat->st_mtim.tv_sec,
		.mtimensec = (uint32_t)stat->st_mtim.tv_nsec,
		.ctime = (uint64_t)stat->st_ctim.tv_sec,
		.ctimensec = (uint32_t)stat->st_ctim.tv_nsec,
		.mode = stat->st_mode,
		.nlink = (uint32_t)stat->st_nlink,
		.uid = is_own ? share.owner : stat->st_uid,
		.gid = is_own ? share.owner : stat->st_gid,
	};
}

static struct fuse_attr channel_attributes(uint64_t id)
{
	return (struct fuse_attr){.ino = id, .mode = S_IFREG | 0600, .nlink = 1};
}

/* Returns 0 or an errno. */
static int look_up(uint32_t parent, const char *name, struct fuse_entry_out *entry)
{
	*entry = (struct fuse_entry_out){.entry_valid = CACHED_SECONDS, .attr_valid = CACHED_SECONDS};
	if (share.nodes[parent].type != S_IFDIR) return ENOTDIR;
	if (!is_segment(name, strlen(name))) return EINVAL;
	for (unsigned i = 0; parent == FUSE_ROOT_ID && i < CHANNEL_COUNT; i++)
		if (!strcmp(name, CHANNEL_NAMES[i])) {
			entry->attr = channel_attributes(entry->nodeid = FIRST_CHANNEL + i);
			return 0;
		}
	char path[PATH_MAX];
	if (snprintf(path, sizeof path, "%s/%s", share.nodes[parent].path, name) >= (int)sizeof path) return ENAMETOOLONG;
	if (!strcmp(path, SHARE "/credentials")) strcpy(path, CREDENTIALS);
	struct stat stat;
	/* Node ID 0 lets the guest cache the negative lookup. */
	if (lstat(path, &stat) < 0) return errno == ENOENT ? 0 : errno;
	entry->nodeid = node_at(path, stat.st_mode & S_IFMT);
	entry->attr = attributes_of(path, &stat);
	return 0;
}

/* Returns a cached descriptor of a file or directory, or -1 with errno set. */
static int open_node(uint32_t id)
{
	unsigned at = id % OPEN_FILES_MAX;
	if (share.open[at].node == id) return share.open[at].fd;
	if (share.nodes[id].type != S_IFREG && share.nodes[id].type != S_IFDIR) return errno = EINVAL, -1;
	int fd = open(share.nodes[id].path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
	if (fd < 0) return -1;
	if (share.open[at].node != 0) close(share.open[at].fd);
	share.open[at].node = id;
	return share.open[at].fd = fd;
}

/* ---- responses ---- */

/* Fills `parts` with the response buffers for up to `size` bytes from `offset`. Returns their count. */
static int answer_room(const struct request *request, size_t offset, size_t size, struct iovec *parts)
{
	int count = 0;
	for (int i = request->in_count; i < request->count && size > 0; i++) {
		size_t skipped = MIN(offset, request->parts[i].iov_len),
			   length = MIN(size, request->parts[i].iov_len - skipped);
		if (length > 0) parts[count++] = (struct iovec){(char *)request->parts[i].iov_base + skipped, length};
		offset -= skipped;
		size -= length;
	}
	return count;
}

static void put_answer(const struct request *request, size_t offset, const void *bytes, size_t size)
{
	static struct iovec parts[QUEUE_SIZE_MAX];
	int count = answer_room(request, offset, size, parts);
	for (int i = 0; i < count; bytes = (const char *)bytes + parts[i++].iov_len)
		memcpy(parts[i].iov_base, bytes, parts[i].iov_len);
}

/* Sends a response. `bytes` is NULL if the payload is already in the response buffers. */
static void answer(const struct request *request, uint64_t unique, int error, const void *bytes, size_t size)
{
	if (error != 0) size = 0;
	struct fuse_out_header head = {.len = (uint32_t)(sizeof head + size), .error = -error, .unique = unique};
	put_answer(request, 0, &head, sizeof head);
	if (bytes != NULL) put_answer(request, sizeof head, bytes, size);
	finish_request(request, head.len);
}

/* ---- requests ---- */

struct message {
	struct fuse_in_header head;
	union {
		struct fuse_init_in init;
		struct fuse_read_in read;
		struct {
			struct fuse_write_in write;
			unsigned char data[TRANSFER_BYTES_MAX];
		};
		char name[NAME_MAX + 1];
	};
};

static void serve_init(const struct request *request, const struct message *message)
{
	const uint32_t wanted = FUSE_ASYNC_READ | FUSE_BIG_WRITES | FUSE_DO_READDIRPLUS | FUSE_READDIRPLUS_AUTO |
		FUSE_PARALLEL_DIROPS | FUSE_MAX_PAGES | FUSE_CACHE_SYMLINKS;
	struct fuse_init_out init = {
		.major = 7,
		.minor = 31,
		.flags = message->init.flags & wanted,
		.max_readahead = message->init.max_readahead,
		.max_write = TRANSFER_BYTES_MAX,
		.max_pages = TRANSFER_BYTES_MAX / 4096,
		.time_gran = 1,
	};
	answer(request, message->head.unique, 0, &init, sizeof init);
}

static void serve_attributes(const struct request *request, uint64_t unique, uint32_t id)
{
	struct stat stat = {0};
	int error = is_channel(id) || lstat(share.nodes[id].path, &stat) == 0 ? 0 : errno;
	struct fuse_attr_out out = {.attr_valid = CACHED_SECONDS,
		.attr = is_channel(id) ? channel_attributes(id) : attributes_of(share.nodes[id].path, &stat)};
	answer(request, unique, error, &out, sizeof out);
}

/* The bytes go from the page cache of the host straight into the memory of the guest. */
static void serve_read(const struct request *request, const struct message *message, uint32_t id)
{
	static struct iovec parts[QUEUE_SIZE_MAX];
	int count = answer_room(request, sizeof(struct fuse_out_header), message->read.size, parts), fd = open_node(id);
	ssize_t size = fd < 0 ? -1 : preadv(fd, parts, count, (off_t)message->read.offset);
	answer(request, message->head.unique, size < 0 ? errno : 0, NULL, (size_t)size);
}

static void serve_directory(const struct request *request, const struct message *message, uint32_t id)
{
	static _Alignas(8) char listed[8192], out[64 * 1024];
	int fd = open_node(id);
	ssize_t count = fd < 0 || lseek(fd, (off_t)message->read.offset, SEEK_SET) < 0
		? -1
		: syscall(SYS_getdents64, fd, listed, sizeof listed);
	int error = count < 0 ? errno : 0;
	size_t size = 0, entry_size = message->head.opcode == FUSE_READDIRPLUS ? sizeof(struct fuse_entry_out) : 0;
	for (ssize_t at = 0; at < count; at += ((struct dirent64 *)(listed + at))->d_reclen) {
		const struct dirent64 *found = (struct dirent64 *)(listed + at);
		size_t length = strlen(found->d_name), whole = FUSE_DIRENT_ALIGN(entry_size + FUSE_NAME_OFFSET + length);
		if (size + whole > MIN(message->read.size, sizeof out)) break;
		struct fuse_entry_out entry;
		int is_known = look_up(id, found->d_name, &entry) == 0 && entry.nodeid != 0;
		memset(out + size, 0, whole);
		memcpy(out + size, &entry, entry_size);
		struct fuse_dirent *named = (struct fuse_dirent *)(out + size + entry_size);
		*named = (struct fuse_dirent){.ino = is_known ? entry.attr.ino : found->d_ino,
			.off = (uint64_t)found->d_off,
			.namelen = (uint32_t)length,
			.type = found->d_type};
		memcpy(named->name, found->d_name, length);
		size += whole;
	}
	answer(request, message->head.unique, error, out, size);
}

/* Copies a request out of guest memory and returns its length. Omitted fixed fields are zeroed. */
static size_t read_message(const struct request *request, struct message *message)
{
	size_t size = 0;
	memset(message, 0, offsetof(struct message, name) + sizeof message->name);
	for (int i = 0; i < request->in_count; size += request->parts[i++].iov_len) {
		if (request->parts[i].iov_len > sizeof *message - size) give_up("sent a request that is too large");
		memcpy((char *)message + size, request->parts[i].iov_base, request->parts[i].iov_len);
	}
	return size;
}

static void serve_write(const struct request *request, const struct message *message, size_t size)
{
	if (!is_channel(message->head.nodeid)) return answer(request, message->head.unique, EROFS, NULL, 0);
	if (size != offsetof(struct message, data) + message->write.size) give_up("sent a malformed request");
	write_channel((enum channel)(message->head.nodeid - FIRST_CHANNEL), message->data, message->write.size);
	answer(request, message->head.unique, 0, &(struct fuse_write_out){.size = message->write.size},
		sizeof(struct fuse_write_out));
}

static void serve(const struct request *request)
{
	static struct message message;
	size_t size = read_message(request, &message);
	uint64_t unique = message.head.unique;
	if (request->count == request->in_count) return finish_request(request, 0);
	if (message.head.opcode == FUSE_INIT) return serve_init(request, &message);
	if (message.head.nodeid == 0 || message.head.nodeid >= share.count) return answer(request, unique, ESTALE, NULL, 0);
	uint32_t id = (uint32_t)message.head.nodeid;
	switch (message.head.opcode) {
	case FUSE_LOOKUP: {
		struct fuse_entry_out entry;
		int error =
			memchr(message.name, 0, sizeof message.name) == NULL ? ENAMETOOLONG : look_up(id, message.name, &entry);
		return answer(request, unique, error, &entry, sizeof entry);
	}
	case FUSE_GETATTR: return serve_attributes(request, unique, id);
	case FUSE_READLINK: {
		char target[PATH_MAX];
		ssize_t length = readlink(share.nodes[id].path, target, sizeof target);
		return answer(request, unique, length < 0 ? errno : 0, target, (size_t)length);
	}
	case FUSE_OPEN:
		/* After the first ENOSYS, the guest stops sending OPEN. By then it has opened the channels. */
		return answer(request, unique, is_channel(id) ? 0 : ENOSYS,
			&(struct fuse_open_out){.open_flags = FOPEN_DIRECT_IO}, sizeof(struct fuse_open_out));
	case FUSE_READ:
		if (is_channel(id)) return read_channel((enum channel)(id - FIRST_CHANNEL), request, unique, message.read.size);
		return serve_read(request, &message, id);
	case FUSE_WRITE: return serve_write(request, &message, size);
	case FUSE_READDIR:
	case FUSE_READDIRPLUS: return serve_directory(request, &message, id);
	case FUSE_STATFS:
		return answer(request, unique, 0,
			&(struct fuse_statfs_out){.st = {.bsize = 4096, .frsize = 4096, .namelen = NAME_MAX}},
			sizeof(struct fuse_statfs_out));
	case FUSE_IOCTL: return answer(request, unique, ENOTTY, NULL, 0);
	default: return answer(request, unique, ENOSYS, NULL, 0);
	}
}
