/* The interface of spawner.c. */
#pragma once

__attribute__((noreturn)) void serve(void);
