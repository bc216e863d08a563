/*
 * Follows the paths of a runner's compiles through the mirror. The daemon is asked for each name once, and says when
 * its answer is no longer valid. Each compile gets the list of the names that it has used.
 */
#define _GNU_SOURCE
#include <fnmatch.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "runner-paths.h"
#include "report.h"
#include "runner-channel.h"

/* Maximum number of links in one path, as in Linux. */
#define LINKS_MAX 40
/* A compile that would need more is stopped. */
#define PATHS_MAX (16 * PATH_TABLE_SIZE)

/* What these show differs between two runs on one machine as well. */
static const char *const HARMLESS[] = {"dev", "dev/null", "dev/zero", "dev/random", "dev/urandom", "dev/tty", "proc",
	"proc/self", "proc/[0-9]*", "proc/*/exe", "proc/self/fd", "proc/self/maps", "proc/self/statm", "proc/self/status",
	"proc/meminfo", "proc/stat", "proc/filesystems", "proc/sys/vm/overcommit_memory", "proc/sys/kernel/ngroups_max",
	NULL};

static struct path *new_path(struct path *parent, const char *name, size_t length)
{
	struct path *path = calloc(1, sizeof *path + length + 1);
	if (path == NULL) fail("no memory for a path");
	memcpy(path->name, name, length);
	path->parent = parent == NULL ? path : parent;
	return path;
}

void clear_paths(struct runner *runner)
{
	for (size_t at = 0; at < PATH_TABLE_SIZE && runner->path_count > 0; at++)
		for (struct path *path; (path = runner->table[at]) != NULL; runner->path_count--) {
			runner->table[at] = path->next;
			free(path->target);
			free(path);
		}
	if (runner->root == NULL) runner->root = new_path(NULL, "", 0);
	runner->root->type = S_IFDIR;
}

static struct path **slot_of(struct runner *runner, const struct path *parent, const char *name, size_t length)
{
	uint64_t hash = (uintptr_t)parent;
	for (size_t at = 0; at < length; at++) hash = (hash ^ (unsigned char)name[at]) * 0x100000001b3u;
	struct path **slot = &runner->table[(hash ^ hash >> 32) % PATH_TABLE_SIZE];
	for (; *slot != NULL; slot = &(*slot)->next)
		if ((*slot)->parent == parent && !strncmp((*slot)->name, name, length) && (*slot)->name[length] == 0) break;
	return slot;
}

static void forget_path(struct runner *runner, const char *text)
{
	struct path *path = runner->root;
	for (size_t length; path != NULL && *text == '/'; text += length) {
		length = strcspn(++text, "/");
		path = *slot_of(runner, path, text, length);
	}
	if (path != NULL) path->is_known = 0;
}

char *next_order(struct runner *runner)
{
	char *word;
	while (!strcmp(word = receive_message(runner), "forget"))
		while ((word = word_after(runner, word)) != NULL) forget_path(runner, word);
	return word;
}

char *text_of(struct runner *runner, const struct path *path, char *text)
{
	char *start = text + PATH_BYTES_MAX - 1;
	*start = 0;
	for (; path != runner->root; path = path->parent) {
		size_t length = strlen(path->name);
		if ((size_t)(start - text) <= length) stop_compile(runner, "unsupported", "it uses a very long path");
		memcpy(start -= length, path->name, length);
		*--start = '/';
	}
	if (*start == 0) *--start = '/';
	return memmove(text, start, strlen(start) + 1);
}

/* Returns the first word of the daemon's answer, which is not `no`. */
static const char *ask(struct runner *runner, const char *question, const char *text)
{
	add_word(runner, "%s", question);
	add_word(runner, "%s", text);
	send_message(runner, NULL, 0);
	const char *answer = next_order(runner);
	if (!strcmp(answer, "no")) stop_compile(runner, "refused", "%s", text);
	return answer;
}

static void learn(struct runner *runner, struct path *path)
{
	char text[PATH_BYTES_MAX], target[PATH_BYTES_MAX];
	text_of(runner, path, text);
	const char *answer = path->parent->is_input ? "input" : ask(runner, "look", text);
	path->is_input = !strcmp(answer, "input");
	path->id = (unsigned)strtoul(answer, NULL, 10);
	struct stat found;
	path->type = lstat(text, &found) < 0 ? 0 : found.st_mode & S_IFMT;
	free(path->target);
	ssize_t length = path->type == S_IFLNK ? readlink(text, target, sizeof target) : 0;
	if ((path->target = strndup(target, length < 0 ? 0 : (size_t)length)) == NULL) fail("no memory for a link");
	path->is_known = 1;
	path->seen_in = 0;
	path->is_searched = 0;
}

static struct path *visit(struct runner *runner, struct path *parent, const char *name, size_t length)
{
	struct path **slot = slot_of(runner, parent, name, length);
	if (*slot == NULL) {
		if (runner->path_count == PATHS_MAX) stop_compile(runner, "unsupported", "it uses too many paths");
		runner->path_count++;
		*slot = new_path(parent, name, length);
	}
	struct path *path = *slot;
	if (path->written_in == runner->number) return path;
	if (!path->is_known) learn(runner, path);
	if (!path->is_input && path->seen_in != runner->number) append(&runner->seen, &path->id, sizeof path->id);
	path->seen_in = runner->number;
	return path;
}

/* `text` has no leading slash. */
static int is_of_kernel(const char *text)
{
	size_t length = strcspn(text, "/");
	return (length == 3 && !strncmp(text, "dev", length)) || (length == 4 && !strncmp(text, "proc", length));
}

static int matches(const char *pattern, const char *text)
{
	return fnmatch(pattern, text, FNM_PATHNAME) == 0;
}

static void check_harmless(struct runner *runner, const char *text, enum last_name last)
{
	if (strstr(text, "..") == NULL) {
		for (const char *const *pattern = HARMLESS; *pattern != NULL; pattern++)
			if (matches(*pattern, text)) return;
		/* clang learns from this where a file is that it has opened. */
		if (last == READ_AS_LINK && matches("proc/self/fd/*", text) && !matches("proc/self/fd/[0-2]", text)) return;
	}
	stop_compile(runner, "unsupported", "it uses /%s", text);
}

struct path *resolve_path(struct runner *runner, struct path *at, const char *text, enum last_name last)
{
	char rest[2 * PATH_BYTES_MAX];
	if (*text == '/') at = runner->root;
	for (int link_count = 0; *(text += strspn(text, "/")) != 0;) {
		if (at->type != S_IFDIR) return NULL;
		if (at == runner->root && is_of_kernel(text)) {
			check_harmless(runner, text, last);
			return NULL;
		}
		const char *name = text;
		size_t length = strcspn(text, "/");
		text += length;
		if (length <= 2 && !strncmp(name, "..", length)) {
			if (length == 2) at = at->parent;
			continue;
		}
		at = visit(runner, at, name, length);
		if (at->type != S_IFLNK || (*text == 0 && last != FOLLOWED)) continue;
		size_t target_size = strlen(at->target), rest_size = strlen(text) + 1;
		if (++link_count > LINKS_MAX || target_size + rest_size > sizeof rest)
			stop_compile(runner, "unsupported", "it follows too many links");
		memmove(rest + target_size, text, rest_size);
		text = memcpy(rest, at->target, target_size);
		at = *text == '/' ? runner->root : at->parent;
	}
	return at;
}

void list_path(struct runner *runner, struct path *path)
{
	char text[PATH_BYTES_MAX];
	if (path->is_input || path->listed_in == runner->number) return;
	ask(runner, "list", text_of(runner, path, text));
	path->listed_in = runner->number;
}

void claim_path(struct runner *runner, struct path *path)
{
	char text[PATH_BYTES_MAX];
	if (path->written_in == runner->number) return;
	text_of(runner, path, text);
	if (path->is_input || (path->type != 0 && path->type != S_IFREG))
		stop_compile(runner, "unsupported", "it changes %s", text);
	ask(runner, "write", text);
	path->written_in = runner->number;
	path->is_known = 0;
}
