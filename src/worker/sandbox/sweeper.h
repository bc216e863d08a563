/* The interface of sweeper.c. */
#pragma once

#include "spec.h"

/*
 * Sends the init's mount namespace to the sweeper, unless it has secrets or files in /dev/shm. Those must be gone when
 * the daemon learns that the build has ended.
 */
void leave_mounts(const struct spec *spec);

/*
 * Forks the sweeper, which exits at EOF, and returns the socket to which inits send, or -1. Without it, or while its
 * socket is full, inits remove their own mounts.
 */
int start_sweeper(void);
