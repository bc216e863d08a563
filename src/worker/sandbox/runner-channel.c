/* The messages between a runner and its daemon: a length (u32, as this machine has it) and words that end in NUL. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "runner-channel.h"
#include "report.h"

#define MESSAGE_BYTES_MAX (16u * 1024 * 1024)

static void make_room_for(struct buffer *buffer, size_t size)
{
	if (size <= buffer->room) return;
	buffer->room = 2 * size;
	if ((buffer->bytes = realloc(buffer->bytes, buffer->room)) == NULL) fail("no memory for a message");
}

void append(struct buffer *buffer, const void *bytes, size_t size)
{
	if (size == 0) return;
	make_room_for(buffer, buffer->size + size);
	memcpy(buffer->bytes + buffer->size, bytes, size);
	buffer->size += size;
}

void add_word(struct runner *runner, const char *format, ...)
{
	char word[PATH_BYTES_MAX];
	va_list values;
	va_start(values, format);
	vsnprintf(word, sizeof word, format, values);
	va_end(values);
	if (runner->sent.size == 0) append(&runner->sent, &(uint32_t){0}, sizeof(uint32_t));
	append(&runner->sent, word, strlen(word) + 1);
}

void send_message(struct runner *runner, const void *rest, size_t rest_size)
{
	struct buffer *sent = &runner->sent;
	append(sent, rest, rest_size);
	uint32_t length = (uint32_t)(sent->size - sizeof length);
	memcpy(sent->bytes, &length, sizeof length);
	for (size_t at = 0; at < sent->size;) {
		ssize_t count = write(runner->daemon, sent->bytes + at, sent->size - at);
		if (count < 0 && errno != EINTR) _exit(0);
		if (count > 0) at += (size_t)count;
	}
	sent->size = 0;
}

static void receive_bytes(int fd, void *bytes, size_t size)
{
	for (size_t at = 0; at < size;) {
		ssize_t count = read(fd, (char *)bytes + at, size - at);
		if (count == 0 || (count < 0 && errno != EINTR)) _exit(0);
		if (count > 0) at += (size_t)count;
	}
}

char *receive_message(struct runner *runner)
{
	struct buffer *received = &runner->received;
	uint32_t length;
	receive_bytes(runner->daemon, &length, sizeof length);
	if (length == 0 || length > MESSAGE_BYTES_MAX) fail("a message of %u bytes", length);
	make_room_for(received, length);
	receive_bytes(runner->daemon, received->bytes, received->size = length);
	if (received->bytes[length - 1] != 0) fail("a message without an end");
	return received->bytes;
}

char *word_after(const struct runner *runner, char *word)
{
	char *next = word + strlen(word) + 1;
	return next < runner->received.bytes + runner->received.size ? next : NULL;
}

void stop_compile(struct runner *runner, const char *reason, const char *format, ...)
{
	va_list values;
	va_start(values, format);
	vsnprintf(runner->detail, sizeof runner->detail, format, values);
	va_end(values);
	runner->reason = reason;
	longjmp(runner->stop, 1);
}
