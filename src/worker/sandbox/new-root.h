/* The interface of new-root.c. */
#pragma once

#include "spec.h"

/* Host mounts that are cloned before a shared root hides the host, in the order of the specification. */
struct taken_mounts {
	int trees[TAKEN_MAX], count, used, proc, overlay;
};

/*
 * Clones the mounts listed after `shared`, and creates a /proc, which the kernel allows only while another is fully
 * visible. Returns 0 on failure; the build then assembles its whole root itself.
 */
int take_places(const struct spec *spec, struct taken_mounts *taken);

/* An overlay takes ID-mapped layers only since Linux 5.19. Before, the daemon makes copies that the build owns. */
int needs_id_map(const struct spec *spec);

/* Opens a user namespace that maps our IDs to the build's, for ID-mapped mounts of root-owned layers. */
int open_id_map(const struct spec *spec);

/* Creates and enters the read-only root that builds can share. */
void make_shared_root(const struct spec *spec);

/* Completes the build's root. With a shared root, the process is already inside its own copy. */
void make_root(const struct spec *spec, int as_root, struct taken_mounts *taken);
