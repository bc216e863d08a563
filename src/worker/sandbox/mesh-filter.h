/* The interface of mesh-filter.c. */
#pragma once

#include "spec.h"

/* Installs the filter permanently; needs no_new_privs. Does nothing without seccomp, which the probe detects. */
void apply_filter(const struct spec *spec);
