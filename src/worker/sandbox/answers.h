/* The interface of answers.c. */
#pragma once

#include <sys/types.h>

#define ANSWER_BYTES_MAX (64u * 1024)
/* The longest line of a sandbox's report. */
#define TOLD_BYTES_MAX 8192

struct answers {
	size_t size;
	int has_news; /* a buffered response needs the daemon's attention */
	char bytes[ANSWER_BYTES_MAX];
};

void send_answers(struct answers *answers);

__attribute__((format(printf, 2, 3))) void answer(struct answers *answers, const char *format, ...);

/* Sends output of a build to the daemon. */
void answer_output(struct answers *answers, const char *build, int stream, const char *bytes, size_t size);
