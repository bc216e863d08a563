/* The interface of build-log.c. */
#pragma once

#include <stdint.h>
#include <sys/types.h>

#define STREAMS 2
/* Maximum buffered bytes of both streams. Beyond it, the build waits for the disk. */
#define UNWRITTEN_BYTES_MAX (256u * 1024)

struct stream {
	int fd, watch; /* fd is -1 after EOF; watch is -1 if unwatched */
	char *bytes; /* read but not yet logged */
	size_t size, room;
	int64_t unfinished_since; /* -1 if all lines are complete */
};

struct log {
	int loop, watches; /* of epoll and inotify; `watches` is -1 if the kernel has no inotify instances left */
	char *path; /* NULL once the first write creates the file */
	/* If set, it gets the output in place of a file, and no limit applies. */
	void (*pass)(void *context, int stream, const char *bytes, size_t size);
	void *context;
	int file; /* -1 if not open */
	int error; /* errno of the first failed write, which stops all writing */
	int is_full, has_news, has_output; /* has_output: output arrived since the last report */
	int64_t opened_ms;
	uint64_t size, size_max;
	struct stream streams[STREAMS];
	unsigned char *writes; /* the stream of each write event, in order */
	size_t write_count, write_room;
};

void open_log(struct log *log, const char *path, uint64_t size_max, int loop, int watches);

/* Appends a line from mesh itself, ignoring the size limit. */
void append_note(struct log *log, const char *text);

void add_write(struct log *log, int stream);

/* Reads from one pipe. Returns 1 if it got data or EOF. */
int read_stream(struct log *log, int at);

/* Logs the complete lines, or with `is_last` all buffered output. */
void write_lines(struct log *log, int is_last);

/* Milliseconds until an unfinished line is due; -1: there is none. */
int unfinished_in(const struct log *log);

void close_log(struct log *log);
