/* Sends directories to the host as the records of ../channels.h; part of mesh-init.c. */

static struct {
	int fd;
	/* The upper directory of an overlay has a device 0:0 for each file that was removed. */
	int skips_whiteouts;
	ino_t linked[LINKED_FILES_MAX];
	unsigned linked_count;
	size_t count;
	unsigned char bytes[1024 * 1024];
} sending;

static void flush_outputs(void)
{
	write_all(sending.fd, sending.bytes, sending.count);
	sending.count = 0;
}

/* Flushes the buffer unless it has space for a header plus a name and link target, or a page of data. */
static void make_room_for_record(void)
{
	if (sizeof sending.bytes - sending.count < sizeof(struct record) + NAME_MAX + PATH_MAX) flush_outputs();
}

static void send_record(struct record record, const char *name, const char *target)
{
	make_room_for_record();
	record.name_length = (uint8_t)strlen(name);
	unsigned char *at = mempcpy(sending.bytes + sending.count, &record, sizeof record);
	at = mempcpy(mempcpy(at, name, record.name_length), target, strlen(target));
	sending.count = (size_t)(at - sending.bytes);
}

static void send_range(int fd, off_t at, off_t end, const char *name)
{
	while (at < end) {
		make_room_for_record();
		size_t room = (sizeof sending.bytes - sending.count - sizeof(struct record)) / 4096 * 4096;
		ssize_t count =
			pread(fd, sending.bytes + sending.count + sizeof(struct record), MIN(room, (size_t)(end - at)), at);
		if (count <= 0) fail_errno("read the output %s", name);
		send_record((struct record){.kind = DATA, .length = (uint32_t)count, .position = (uint64_t)at}, "", "");
		sending.count += (size_t)count;
		at += count;
	}
}

static void send_file(int parent, const char *name, const struct stat *stat)
{
	/* Send hard links as links, because the build's limits count such a file once. */
	for (unsigned i = 0; stat->st_nlink > 1 && i < sending.linked_count; i++)
		if (sending.linked[i] == stat->st_ino)
			return send_record((struct record){.kind = HARD_LINK, .position = i}, name, "");
	uint32_t is_linked = stat->st_nlink > 1 && stat->st_size > 4096 && sending.linked_count < LINKED_FILES_MAX;
	if (is_linked) sending.linked[sending.linked_count++] = stat->st_ino;
	send_record((struct record){.kind = REGULAR_FILE,
					.mode = (uint16_t)(stat->st_mode & 0777),
					.length = is_linked,
					.position = (uint64_t)stat->st_size},
		name, "");
	int fd = openat(parent, name, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
	check(fd, "open the output %s", name);
	if (stat->st_blocks * 512 >= stat->st_size) send_range(fd, 0, stat->st_size, name);
	else {
		for (off_t at = 0, end; (at = lseek(fd, at, SEEK_DATA)) >= 0; at = end) {
			check(end = lseek(fd, at, SEEK_HOLE), "read the output %s", name);
			send_range(fd, at, end, name);
		}
		if (errno != ENXIO) fail_errno("read the output %s", name);
	}
	close(fd);
}

static void send_entry(int parent, const char *name, int depth);

static void send_directory(int parent, const char *name, int depth)
{
	send_record((struct record){.kind = DIRECTORY}, name, "");
	DIR *directory = fdopendir(openat(parent, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
	if (directory == NULL) fail_errno("open the output %s", name);
	for (struct dirent *found; errno = 0, depth < OUTPUT_DEPTH_MAX && (found = readdir(directory)) != NULL;)
		if (strcmp(found->d_name, ".") && strcmp(found->d_name, ".."))
			send_entry(dirfd(directory), found->d_name, depth + 1);
	if (errno != 0) fail_errno("list the output %s", name);
	closedir(directory);
	send_record((struct record){.kind = DIRECTORY_END}, "", "");
}

static void send_entry(int parent, const char *name, int depth)
{
	struct stat stat;
	check(fstatat(parent, name, &stat, AT_SYMLINK_NOFOLLOW), "stat the output %s", name);
	if (S_ISDIR(stat.st_mode)) send_directory(parent, name, depth);
	else if (S_ISREG(stat.st_mode)) send_file(parent, name, &stat);
	else if (S_ISLNK(stat.st_mode)) {
		char target[PATH_MAX] = {0};
		check(readlinkat(parent, name, target, sizeof target - 1), "read the link %s", name);
		send_record((struct record){.kind = LINK, .length = (uint32_t)strlen(target)}, name, target);
	} else if (!(sending.skips_whiteouts && S_ISCHR(stat.st_mode) && stat.st_rdev == 0))
		send_record((struct record){.kind = SPECIAL_FILE}, name, "");
}

/* Sends the last record and waits for the host to kill the VM. */
__attribute__((noreturn)) static void end_outputs(void)
{
	send_record((struct record){.kind = STREAM_END}, "", "");
	flush_outputs();
	for (;;) pause();
}
