/* The interface of runner-paths.c. */
#pragma once

#include "runner.h"

/* How a call uses the last name of its path. */
enum last_name { FOLLOWED, NOT_FOLLOWED, READ_AS_LINK };

/* Forgets all paths. Call it between compiles, and before the first. */
void clear_paths(struct runner *runner);

/* Returns the first word of the daemon's next message that is not `forget`. */
char *next_order(struct runner *runner);

/* Writes the absolute path to `text`, which has PATH_BYTES_MAX bytes, and returns it. */
char *text_of(struct runner *runner, const struct path *path, char *text);

/*
 * Resolves `text` as the kernel is about to, and has the daemon put each name on the way into the mirror. Returns the
 * last name, even if nothing is there. Returns NULL if the way ends earlier, or at a harmless file of /dev or /proc.
 */
struct path *resolve_path(struct runner *runner, struct path *from, const char *text, enum last_name last);

/* Has the daemon put all entries of a directory into the mirror. */
void list_path(struct runner *runner, struct path *path);

/* Tells the daemon that the compile is about to create, change or delete a file. */
void claim_path(struct runner *runner, struct path *path);
