/* The interface of root-files.c. */
#pragma once

#include <sys/types.h>

#include "spec.h"

/* The owner of the files that are created in a root. */
struct owner {
	uid_t uid;
	gid_t gid;
};
#define UNCHANGED_OWNER ((struct owner){(uid_t)-1, (gid_t)-1})

/* A root that is being assembled. */
struct root {
	int fd;
	struct owner owner;
	int last_fd; /* the directory that was opened last, or -1 */
	char last_path[PATH_BYTES_MAX];
};

/* Creates a mount point, and sets `*name` to its last segment. Returns its directory, which `root` keeps open. */
int make_mount_point(struct root *root, const char *path, mode_t type, const char **name);

/* Copies a host file into the root. Unlike a bind mount, the copy can be replaced or removed. */
void copy_file(struct root *root, const char *host, const char *path, int is_default);

void place_links(const struct spec *spec, size_t at, struct root *root);

void make_owned(const char *path, mode_t mode, struct owner owner);

/* Makes `/dev`, `/proc` or a directory below them, which an image may already have. */
void make_directory(const char *path, mode_t mode);

/* Opens the working directory as a root. */
void open_root(struct root *root, struct owner owner);

/* Closes all descriptors of the root, which would give access to the namespace in which they were opened. */
void close_root(struct root *root);
