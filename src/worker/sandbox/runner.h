/* The interface of runner.c, and what its parts share. */
#pragma once

#include <setjmp.h>
#include <stddef.h>
#include <sys/types.h>

#include "spec.h"

#define PATH_TABLE_SIZE 65536u

struct buffer {
	char *bytes;
	size_t size, room;
};

/* One name in the mirror, as this runner last saw it. */
struct path {
	struct path *parent, *next;
	mode_t type; /* 0 if nothing is there */
	char *target; /* of a link */
	unsigned id; /* by which the daemon knows what it has put there */
	unsigned seen_in, listed_in, written_in; /* the numbers of the last compiles that did so */
	int is_known;
	int is_input; /* it is in a store object, which never changes */
	int is_searched; /* it does not contain the word "=native" */
	char name[];
};

struct runner {
	int daemon; /* the socket */
	struct buffer sent, received;
	struct path *root, *table[PATH_TABLE_SIZE];
	size_t path_count;

	unsigned number; /* of the current compile */
	struct path *directory; /* its working directory; NULL once a process has changed that */
	struct buffer seen; /* the IDs of its paths */
	int program_count;
	int is_starting_compiler; /* the last call starts a compiler proper of gcc */
	jmp_buf stop;
	const char *reason; /* why it was stopped */
	char detail[256];
};

/* Connects to the socket in the directory `spec->runner`, which the sandbox cannot see. */
int connect_runner(const struct spec *spec);

/* Runs the daemon's compiles as PID 1 of the sandbox, until the socket closes. */
__attribute__((noreturn)) void run_compiles(const struct spec *spec);
