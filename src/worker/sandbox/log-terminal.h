/* The interface of log-terminal.c. */
#pragma once

#include "spec.h"

/* The init keeps `builder` open too, so that `reader` never hangs up. Both are -1 if the builder writes to pipes. */
struct log_terminal {
	int reader, builder;
};

struct log_terminal open_log_terminal(const struct spec *spec);

void write_to_terminal(struct log_terminal terminal);

/* Copies one piece of output. Returns 0 if there is none now, or if nobody reads the log any more. */
int copy_from_terminal(struct log_terminal terminal);
