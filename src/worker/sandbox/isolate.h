/* The interface of isolate.c. */
#pragma once

#include "spec.h"

/* Runs the build in its sandbox, and waits for it. */
int wall_in(struct spec *spec);
