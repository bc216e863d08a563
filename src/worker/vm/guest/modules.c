/* Loads the kernel modules of a guest, whose image need not have a modprobe; part of mesh-init.c. */

/* Has the lines `module NAME PATH DEPENDENCY…` and `alias PATTERN NAME`; ../kernel-modules.ts writes it. */
#define MODULE_INDEX SHARE "/module-index"
#define MODULES SHARE "/modules"
#define MODULE_DEPTH_MAX 32
#define INIT_COMPRESSED_FILE 4

static int insert_module(const char *path)
{
	int fd = open(path, O_RDONLY | O_CLOEXEC), is_plain = fnmatch("*.ko", path, 0) == 0;
	int is_loaded =
		fd >= 0 && (syscall(SYS_finit_module, fd, "", is_plain ? 0 : INIT_COMPRESSED_FILE) == 0 || errno == EEXIST);
	close(fd);
	return is_loaded;
}

/* Loads the numbered modules of the initramfs in order. Errors are ignored: the kernel may have an alternative. */
static void load_boot_modules(void)
{
	char path[32];
	for (int i = 0; snprintf(path, sizeof path, "/modules/%d.ko", i), access(path, F_OK) == 0; i++) {
		insert_module(path);
		unlink(path);
	}
}

/* Returns whether a module of that name or alias is loaded now. Names have `_` for `-`. */
static int load_module(const char *wanted, int depth)
{
	FILE *index = depth > MODULE_DEPTH_MAX ? NULL : fopen(MODULE_INDEX, "re");
	char *line = NULL, *rest, path[PATH_MAX];
	size_t room = 0;
	int is_loaded = 0;
	while (index != NULL && !is_loaded && getline(&line, &room, index) > 0) {
		const char *kind = strtok_r(line, " \n", &rest), *name = strtok_r(NULL, " \n", &rest),
				   *value = strtok_r(NULL, " \n", &rest);
		if (value == NULL) continue;
		if (!strcmp(kind, "alias")) is_loaded = depth == 0 && fnmatch(name, wanted, 0) == 0 && load_module(value, 1);
		else if (!strcmp(name, wanted)) {
			for (const char *needed; (needed = strtok_r(NULL, " \n", &rest)) != NULL;) load_module(needed, depth + 1);
			snprintf(path, sizeof path, MODULES "/%s", value);
			is_loaded = insert_module(path);
		}
	}
	free(line);
	if (index != NULL) fclose(index);
	return is_loaded;
}

/* The kernel runs `modprobe -q -- NAME` when it lacks a driver or a file system. */
static int act_as_modprobe(char *name)
{
	for (char *at = name; (at = strchr(at, '-')) != NULL;) *at = '_';
	return load_module(name, 0) ? 0 : 1;
}

static void serve_as_modprobe(void)
{
	if (access("/proc/sys/kernel/modprobe", F_OK) == 0) write_file("/proc/sys/kernel/modprobe", "/init");
	/* Opening one of these device nodes loads its driver. */
	mkdir("/dev/mapper", 0755);
	mkdir("/dev/net", 0755);
	mknod("/dev/loop-control", S_IFCHR | 0600, makedev(10, 237));
	mknod("/dev/mapper/control", S_IFCHR | 0600, makedev(10, 236));
	mknod("/dev/net/tun", S_IFCHR | 0666, makedev(10, 200));
}
