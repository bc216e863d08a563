/*
 * The log of one build: what it writes to its two pipes, in one file and in the order in which it was written. The
 * format is that of src/wire/logs/log-record.ts.
 *
 * Two pipes do not keep the order, but the kernel reports each write to a watched file. The report has no length, and
 * several writes to one pipe in a row may come as one. The lines of a stream are therefore spread evenly over its
 * writes. That is exact when each write is one line, or when the writes have the same number of lines. Lines are never
 * cut, unless their end does not come.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/inotify.h>
#include <unistd.h>

#include "build-log.h"
#include "system-calls.h"

#define RECORD_HEAD_BYTES 9
#define RECORD_BYTES_MAX (64u * 1024)
#define READ_BYTES (64u * 1024)
/* An unfinished line, such as a prompt, is written once it reaches this age or size. */
#define UNFINISHED_MS 200
#define UNFINISHED_BYTES_MAX (32u * 1024)
/* Maximum number of pending write events. Lines of further writes are ordered last. */
#define WRITES_MAX (128u * 1024)
#define MESH_STREAM 2

void open_log(struct log *log, const char *path, uint64_t size_max, int loop, int watches)
{
	*log = (struct log){.loop = loop, .watches = watches};
	log->opened_ms = now_ms();
	log->size_max = size_max;
	log->path = strdup(path);
	log->file = -1;
	log->error = log->path == NULL ? ENOMEM : 0;
	for (int i = 0; i < STREAMS; i++) log->streams[i] = (struct stream){.fd = -1, .watch = -1, .unfinished_since = -1};
}

/* Write buffer that batches many short records into one write. */
static struct {
	char bytes[4 * (RECORD_HEAD_BYTES + RECORD_BYTES_MAX)];
	size_t size;
} outgoing;

/* Creates the log file lazily: most compilers print nothing, and a file is 2.5% of mesh's cost per job. */
static void make_file(struct log *log)
{
	log->file = open(log->path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
	if (log->file < 0) log->error = errno;
	free(log->path);
	log->path = NULL;
}

static void flush_log(struct log *log)
{
	if (outgoing.size > 0 && log->path != NULL) make_file(log);
	for (size_t at = 0; at < outgoing.size && log->error == 0;) {
		ssize_t count = write(log->file, outgoing.bytes + at, outgoing.size - at);
		if (count >= 0) at += (size_t)count;
		else if (errno != EINTR) log->error = errno;
	}
	if (log->error == 0) log->size += outgoing.size;
	/* Drop a partial record. */
	else if (log->file >= 0 && ftruncate(log->file, (off_t)log->size) < 0) log->error = errno;
	outgoing.size = 0;
}

static void put_number(char *at, uint32_t value)
{
	for (int i = 0; i < 4; i++) at[i] = (char)(value >> (24 - 8 * i));
}

/* Appends bytes as records, until the log reaches `size_max`. */
static void append(struct log *log, int stream, const char *bytes, size_t size, uint64_t size_max)
{
	if (log->pass != NULL) {
		if (size > 0) log->pass(log->context, stream, bytes, size);
		return;
	}
	while (size > 0 && log->error == 0) {
		if (outgoing.size + RECORD_HEAD_BYTES + RECORD_BYTES_MAX > sizeof outgoing.bytes) flush_log(log);
		uint64_t used = log->size + outgoing.size + RECORD_HEAD_BYTES;
		size_t length = size < RECORD_BYTES_MAX ? size : RECORD_BYTES_MAX;
		if (used >= size_max) {
			log->is_full = 1;
			return;
		}
		if (length > size_max - used) length = (size_t)(size_max - used);
		char *head = outgoing.bytes + outgoing.size;
		head[0] = (char)(stream + 1);
		put_number(head + 1, (uint32_t)(now_ms() - log->opened_ms));
		put_number(head + 5, (uint32_t)length);
		memcpy(head + RECORD_HEAD_BYTES, bytes, length);
		outgoing.size += RECORD_HEAD_BYTES + length;
		bytes += length;
		size -= length;
	}
}

void append_note(struct log *log, const char *text)
{
	append(log, MESH_STREAM, text, strlen(text), UINT64_MAX);
	flush_log(log);
}

void add_write(struct log *log, int stream)
{
	if (log->write_count == log->write_room) {
		size_t room = log->write_room == 0 ? 64 : 2 * log->write_room;
		unsigned char *writes = room > WRITES_MAX ? NULL : realloc(log->writes, room);
		if (writes == NULL) return;
		log->writes = writes;
		log->write_room = room;
	}
	log->writes[log->write_count++] = (unsigned char)stream;
}

int read_stream(struct log *log, int at)
{
	struct stream *stream = &log->streams[at];
	if (stream->fd < 0) return 0;
	if (stream->room - stream->size < READ_BYTES) {
		char *bytes = realloc(stream->bytes, stream->room + READ_BYTES);
		if (bytes == NULL) return 0;
		stream->bytes = bytes;
		stream->room += READ_BYTES;
	}
	ssize_t count = read(stream->fd, stream->bytes + stream->size, stream->room - stream->size);
	if (count < 0 && (errno == EAGAIN || errno == EINTR)) return 0;
	log->has_news = 1;
	if (count <= 0) {
		stop_reading(log->loop, &stream->fd);
		return 1;
	}
	log->has_output = 1;
	if (stream->watch < 0) add_write(log, at);
	stream->size += (size_t)count;
	return 1;
}

static size_t end_of_line(const char *text, size_t at, size_t end)
{
	const char *line_feed = memchr(text + at, '\n', end - at);
	return line_feed == NULL ? end : (size_t)(line_feed - text) + 1;
}

/* The part of a stream that is ready to log, and how its lines are distributed over its write events. */
struct share {
	size_t end, given; /* bytes */
	size_t lines, lines_given, writes, writes_seen;
};

static struct share share_of(struct stream *stream, size_t writes, int is_last, size_t *later_writes)
{
	struct share share = {.writes = writes};
	const char *line_feed = stream->size == 0 ? NULL : memrchr(stream->bytes, '\n', stream->size);
	size_t whole = line_feed == NULL ? 0 : (size_t)(line_feed - stream->bytes) + 1;
	int64_t now = now_ms();
	if (whole == stream->size) stream->unfinished_since = -1;
	else if (whole > 0 || stream->unfinished_since < 0) stream->unfinished_since = now;
	int is_due = is_last || stream->size - whole >= UNFINISHED_BYTES_MAX ||
		(stream->unfinished_since >= 0 && now - stream->unfinished_since >= UNFINISHED_MS);
	if (is_due) stream->unfinished_since = -1;
	share.end = is_due ? stream->size : whole;
	for (size_t at = 0; at < share.end; at = end_of_line(stream->bytes, at, share.end)) share.lines++;
	if (share.end < stream->size) { /* some writes belong to the unfinished line */
		share.writes = (writes * share.lines + share.lines) / (share.lines + 1);
		*later_writes = writes - share.writes;
	}
	return share;
}

/* Advances `given` past the lines of the next write. */
static void give_next(struct share *share, const struct stream *stream)
{
	share->writes_seen++;
	size_t due = share->writes_seen * share->lines / (share->writes == 0 ? 1 : share->writes);
	for (; share->lines_given < due && share->lines_given < share->lines; share->lines_given++)
		share->given = end_of_line(stream->bytes, share->given, share->end);
}

static void append_output(struct log *log, int stream, size_t from, size_t to)
{
	if (to > from) append(log, stream, log->streams[stream].bytes + from, to - from, log->size_max);
}

void write_lines(struct log *log, int is_last)
{
	size_t writes[STREAMS] = {0}, later[STREAMS] = {0};
	struct share shares[STREAMS];
	for (size_t i = 0; i < log->write_count; i++) writes[log->writes[i]]++;
	for (int i = 0; i < STREAMS; i++) shares[i] = share_of(&log->streams[i], writes[i], is_last, &later[i]);
	int last = 0; /* the stream of the pending run, which starts at `from` */
	size_t from = 0;
	for (size_t i = 0; i < log->write_count + STREAMS; i++) {
		/* A write event arrives after its bytes are readable, so lines without an event are the newest. */
		int is_rest = i >= log->write_count;
		int at = is_rest ? (int)(i - log->write_count) : log->writes[i];
		size_t start = shares[at].given;
		if (is_rest) shares[at].given = shares[at].end;
		else give_next(&shares[at], &log->streams[at]);
		if (at == last || shares[at].given == start) continue;
		append_output(log, last, from, shares[last].given);
		last = at;
		from = start;
	}
	append_output(log, last, from, shares[last].given);
	flush_log(log);
	log->write_count = 0;
	for (int i = 0; i < STREAMS; i++) {
		struct stream *stream = &log->streams[i];
		stream->size -= shares[i].end;
		if (stream->size > 0) memmove(stream->bytes, stream->bytes + shares[i].end, stream->size);
		if (log->pass != NULL && shares[i].end > 0) explicit_bzero(stream->bytes + stream->size, shares[i].end);
		for (size_t count = 0; count < later[i]; count++) add_write(log, i);
	}
}

int unfinished_in(const struct log *log)
{
	int64_t least = -1;
	for (int i = 0; i < STREAMS; i++) {
		if (log->streams[i].unfinished_since < 0) continue;
		int64_t left = log->streams[i].unfinished_since + UNFINISHED_MS - now_ms();
		if (left < 0) left = 0;
		if (least < 0 || left < least) least = left;
	}
	return (int)least;
}

void close_log(struct log *log)
{
	for (int i = 0; i < STREAMS; i++) {
		stop_reading(log->loop, &log->streams[i].fd);
		/* A watch would keep the pipe alive. */
		if (log->streams[i].watch >= 0) inotify_rm_watch(log->watches, log->streams[i].watch);
		free(log->streams[i].bytes);
	}
	free(log->writes);
	free(log->path);
	if (log->file >= 0) close(log->file);
}
