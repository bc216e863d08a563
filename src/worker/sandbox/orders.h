/* The interface of orders.c. */
#pragma once

#include <sys/types.h>

#define ORDER_ARGUMENTS_MAX 4

/* A command as it has arrived. Its strings are valid until the handler returns. */
struct order {
	const char *build, *arguments[ORDER_ARGUMENTS_MAX];
	char *rest; /* all further words, each of which ends in NUL */
	size_t rest_size;
};

struct command {
	const char *name; /* NULL ends a table */
	int argument_count; /* words that must follow the name of the build */
	void (*run)(void *context, const struct order *order);
};

struct orders {
	int fd;
	const struct command *commands;
	char *bytes; /* received, but not yet a whole command */
	size_t size, room;
};

/* Reads and executes pending commands. Returns 0 when the daemon is gone. */
int take_orders(struct orders *orders, void *context);
