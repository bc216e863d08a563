/* The interface of runner-calls.c. */
#pragma once

#include <stdint.h>

#include "runner.h"

/* Has the calls of this process and its descendants reported. Returns the descriptor for `observe_call`, or -1. */
int report_calls(void);

/* Prepares the mirror for the next reported call. Returns its ID for `let_call_go_on`, or 0 if it was interrupted. */
uint64_t observe_call(struct runner *runner, int listener);

void let_call_go_on(int listener, uint64_t id);
