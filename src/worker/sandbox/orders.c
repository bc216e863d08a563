/* Reads the spawner's commands, which spawner.c describes, and calls the handler of each. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "orders.h"
#include "report.h"
#include "spec.h"

#define ORDER_BYTES_MAX SPEC_BYTES_MAX
/* A larger command buffer is freed once it is empty. */
#define ORDER_BYTES_KEPT (1024u * 1024)
#define READ_BYTES (64u * 1024)

/* Executes one command. `words` has `size` bytes and ends in NUL. */
static void obey(const struct command *commands, void *context, char *words, size_t size)
{
	const struct command *command = commands;
	while (command->name != NULL && strcmp(command->name, words)) command++;
	if (command->name == NULL) fail("unknown order \"%s\"", words);
	struct order order = {0};
	size_t at = strlen(words) + 1;
	for (int i = -1; i < command->argument_count; i++) {
		if (at == size) fail("the order %s is not complete", words);
		if (i < 0) order.build = words + at;
		else order.arguments[i] = words + at;
		at += strlen(words + at) + 1;
	}
	order.rest = words + at;
	order.rest_size = size - at;
	command->run(context, &order);
}

int take_orders(struct orders *orders, void *context)
{
	if (orders->room - orders->size < READ_BYTES) {
		orders->room = orders->room == 0 ? 2 * READ_BYTES : 2 * orders->room;
		if (orders->room > 2 * (size_t)ORDER_BYTES_MAX ||
			(orders->bytes = realloc(orders->bytes, orders->room)) == NULL)
			fail("no memory for an order");
	}
	ssize_t count = recv(orders->fd, orders->bytes + orders->size, orders->room - orders->size, MSG_DONTWAIT);
	if (count < 0) return errno == EAGAIN || errno == EINTR;
	if (count == 0) return 0;
	orders->size += (size_t)count;
	size_t at = 0;
	for (uint32_t length; orders->size - at >= sizeof length; at += sizeof length + length) {
		memcpy(&length, orders->bytes + at, sizeof length);
		if (length == 0 || length > ORDER_BYTES_MAX) fail("an order of %u bytes", length);
		if (orders->size - at - sizeof length < length) break;
		char *words = orders->bytes + at + sizeof length;
		if (words[length - 1] != 0) fail("an order without an end");
		obey(orders->commands, context, words, length);
	}
	orders->size -= at;
	memmove(orders->bytes, orders->bytes + at, orders->size);
	explicit_bzero(orders->bytes + orders->size, at); /* commands may contain secrets */
	if (orders->size == 0 && orders->room > ORDER_BYTES_KEPT) {
		free(orders->bytes);
		orders->bytes = NULL;
		orders->room = 0;
	}
	return 1;
}
