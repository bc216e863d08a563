/*
 * Unpacks the outputs that a guest sends (../channels.h); part of mesh-vm.c. Each entry is newly created by a single
 * name in an open directory, so no write can follow a symlink or escape the top directory.
 */

#define OUTPUT_ENTRIES_MAX 2000000
#define FILE_BYTES_MAX (1ull << 44)

enum stream_state { STREAM_OPEN, STREAM_ENDED, STREAM_MALFORMED, STREAM_TOO_LARGE };

struct stream {
	enum stream_state state;
	int directories[OUTPUT_DEPTH_MAX + 2], depth;
	int file;
	uint64_t file_bytes;
	int linked[LINKED_FILES_MAX];
	unsigned linked_count;
	uint64_t bytes_left, entry_count;
	/* Buffer for the header, name and link target of the incoming record. */
	unsigned char held[sizeof(struct record) + NAME_MAX + PATH_MAX];
	size_t held_count;
	/* Remaining length and file offset of the incoming data record. */
	uint64_t data_left, data_at;
};

static void open_stream(struct stream *stream, const char *top, uint64_t bytes_max)
{
	*stream = (struct stream){.file = -1, .bytes_left = bytes_max};
	check(stream->directories[0] = open(top, O_PATH | O_DIRECTORY | O_CLOEXEC), "open %s", top);
}

static int is_segment(const char *name, size_t length)
{
	return length > 0 && strlen(name) == length && strchr(name, '/') == NULL && strcmp(name, ".") && strcmp(name, "..");
}

static int is_writable_directory(const char *name)
{
	return !strcmp(name, "out") || !strcmp(name, "work") || !strcmp(name, "home") || !strcmp(name, "tmp");
}

static int spend(struct stream *stream, uint64_t bytes)
{
	if (bytes > stream->bytes_left) return 0;
	stream->bytes_left -= bytes;
	return 1;
}

/* Maps a system call's result to a state. Duplicate names and bad links blame the guest; other errors the host. */
static enum stream_state state_after(int result, const char *name)
{
	if (result >= 0) return STREAM_OPEN;
	if (errno == EEXIST || errno == EXDEV || errno == EMLINK) return STREAM_MALFORMED;
	if (errno == EFBIG) return STREAM_TOO_LARGE;
	fail_errno("write the output %s", name);
}

static enum stream_state enter_directory(struct stream *stream, const char *name)
{
	int parent = stream->directories[stream->depth];
	if (stream->depth > OUTPUT_DEPTH_MAX) return STREAM_MALFORMED;
	if (stream->depth > 0 && mkdirat(parent, name, 0755) < 0) return state_after(-1, name);
	int fd = openat(parent, name, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
	stream->directories[++stream->depth] = fd;
	return state_after(fd, name);
}

static enum stream_state make_entry(struct stream *stream, const struct record *record, const unsigned char *rest)
{
	char name[NAME_MAX + 1] = {0}, target[PATH_MAX] = {0};
	memcpy(name, rest, record->name_length);
	if (!is_segment(name, record->name_length)) return STREAM_MALFORMED;
	if (stream->depth == 0 && (record->kind != DIRECTORY || !is_writable_directory(name))) return STREAM_MALFORMED;
	if (stream->depth > 0 && !spend(stream, ENTRY_BYTES)) return STREAM_TOO_LARGE;
	if (++stream->entry_count > OUTPUT_ENTRIES_MAX) return STREAM_TOO_LARGE;
	int parent = stream->directories[stream->depth];
	switch (record->kind) {
	case DIRECTORY: return enter_directory(stream, name);
	case REGULAR_FILE:
		if (record->position > FILE_BYTES_MAX) return STREAM_TOO_LARGE;
		stream->file_bytes = record->position;
		stream->file = openat(parent, name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, record->mode & 0777);
		if (stream->file < 0) return state_after(-1, name);
		if (record->length > 0 && stream->linked_count < LINKED_FILES_MAX)
			stream->linked[stream->linked_count++] = dup(stream->file);
		return state_after(ftruncate(stream->file, (off_t)record->position), name);
	case HARD_LINK:
		if (record->position >= stream->linked_count) return STREAM_MALFORMED;
		snprintf(target, sizeof target, "/proc/self/fd/%d", stream->linked[record->position]);
		return state_after(linkat(AT_FDCWD, target, parent, name, AT_SYMLINK_FOLLOW), name);
	case LINK:
		memcpy(target, rest + record->name_length, record->length);
		if (record->length == 0 || strlen(target) != record->length) return STREAM_MALFORMED;
		return state_after(symlinkat(target, parent, name), name);
	default:
		/* A FIFO stands for devices and sockets too: the store refuses them all. */
		return state_after(mkfifoat(parent, name, 0600), name);
	}
}

static enum stream_state begin_data(struct stream *stream, const struct record *record)
{
	if (stream->file < 0 || record->position > stream->file_bytes ||
		record->length > stream->file_bytes - record->position)
		return STREAM_MALFORMED;
	stream->data_at = record->position;
	stream->data_left = record->length;
	/* Charge a small write a whole block, which it may occupy on disk. */
	int is_scattered = record->position > 0 && record->length < 4096;
	return spend(stream, is_scattered ? 4096 : record->length) ? STREAM_OPEN : STREAM_TOO_LARGE;
}

static enum stream_state take_record(struct stream *stream, const struct record *record)
{
	if (record->kind == DATA) return begin_data(stream, record);
	if (stream->file >= 0) close(stream->file);
	stream->file = -1;
	if (record->kind == STREAM_END) return stream->depth == 0 ? STREAM_ENDED : STREAM_MALFORMED;
	if (record->kind != DIRECTORY_END) return make_entry(stream, record, stream->held + sizeof *record);
	if (stream->depth == 0) return STREAM_MALFORMED;
	close(stream->directories[stream->depth--]);
	return STREAM_OPEN;
}

/* Buffers a record, and processes it once it is complete. Returns the number of bytes consumed. */
static size_t hold(struct stream *stream, const unsigned char *bytes, size_t count)
{
	struct record record;
	size_t taken = 0;
	for (size_t size = sizeof record;;) {
		size_t more = size > stream->held_count ? MIN(count - taken, size - stream->held_count) : 0;
		memcpy(stream->held + stream->held_count, bytes + taken, more);
		stream->held_count += more;
		taken += more;
		if (stream->held_count < size) return taken;
		memcpy(&record, stream->held, sizeof record);
		if (record.kind < DIRECTORY || record.kind > HARD_LINK || (record.kind == LINK && record.length >= PATH_MAX)) {
			stream->state = STREAM_MALFORMED;
			return taken;
		}
		size_t whole = sizeof record + record.name_length + (record.kind == LINK ? record.length : 0);
		if (size == whole) break;
		size = whole;
	}
	stream->held_count = 0;
	stream->state = take_record(stream, &record);
	return taken;
}

/* Consumes an arbitrary chunk of the stream. Ignores bytes after its end or an error. */
static void take_stream(struct stream *stream, const unsigned char *bytes, size_t count)
{
	while (count > 0 && stream->state == STREAM_OPEN) {
		size_t taken;
		if (stream->data_left == 0) taken = hold(stream, bytes, count);
		else {
			ssize_t written = pwrite(stream->file, bytes, MIN(count, stream->data_left), (off_t)stream->data_at);
			check(written, "write an output");
			taken = (size_t)written;
			stream->data_at += taken;
			stream->data_left -= taken;
		}
		bytes += taken;
		count -= taken;
	}
}
