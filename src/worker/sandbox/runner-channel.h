/* The interface of runner-channel.c. */
#pragma once

#include "runner.h"

void append(struct buffer *buffer, const void *bytes, size_t size);

/* Adds a word to the next message. */
__attribute__((format(printf, 2, 3))) void add_word(struct runner *runner, const char *format, ...);

/* Sends the words, followed by `rest`. */
void send_message(struct runner *runner, const void *rest, size_t rest_size);

/* Returns the first word of the next message, which is in `received`. Exits if the daemon has closed the socket. */
char *receive_message(struct runner *runner);

/* Returns the word after `word` in the last message, or NULL. */
char *word_after(const struct runner *runner, char *word);

/* Ends the current compile without a result. `reason` is a `StayReason` of src/wire/jobs/lending.ts. */
__attribute__((noreturn, format(printf, 3, 4))) void stop_compile(
	struct runner *runner, const char *reason, const char *format, ...);
