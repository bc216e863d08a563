/*
 * Makes a build's chmod and open calls that have a setuid or setgid bit, without that bit; part of mesh-sandbox.c and
 * of ../vm/guest/mesh-init.c. Archives with such files then unpack, but no such file exists on the worker.
 *
 * The filter passes these calls to the init, which has the build's user and root directory, and no capability. The
 * init's own files in /proc stay out of reach, because it follows no magic link and opens no file that exists.
 */
#define NR_OPENAT2 437
#define NO_MAGIC_LINKS 2u
#define ADD_DESCRIPTOR _IOW('!', 3, struct added_descriptor)
struct open_options {
	uint64_t flags, mode, resolve;
};
struct added_descriptor {
	uint64_t id;
	uint32_t flags, from, to, to_flags;
};

/* Any of the calls, in the form of fchmodat2 or, with `creates`, of openat. `path` is an address in the build, or 0. */
struct mode_call {
	int directory;
	uint64_t path, mode, flags;
	int creates;
};

static struct mode_call decode_call(const struct seccomp_data *data)
{
	const struct abi *abi = ABIS;
	while (abi->name != data->arch) abi++;
	const __u64 *args = data->args;
	if (data->nr == abi->chmod) return (struct mode_call){AT_FDCWD, args[0], args[1], 0, 0};
	if (data->nr == abi->fchmod) return (struct mode_call){(int)args[0], 0, args[1], AT_EMPTY_PATH, 0};
	if (data->nr == abi->creat) return (struct mode_call){AT_FDCWD, args[0], args[1], O_CREAT | O_WRONLY, 1};
	if (data->nr == abi->open) return (struct mode_call){AT_FDCWD, args[0], args[2], args[1], 1};
	if (data->nr == abi->openat) return (struct mode_call){(int)args[0], args[1], args[3], args[2], 1};
	return (struct mode_call){(int)args[0], args[1], args[2], data->nr == abi->fchmodat ? 0 : args[3], 0};
}

/* Reads text from a process's file in /proc. Returns 0 on failure. */
static int read_of_process(unsigned pid, const char *name, uint64_t offset, char text[PATH_BYTES_MAX])
{
	char path[64];
	snprintf(path, sizeof path, "/proc/%u/%s", pid, name);
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	ssize_t count = pread(fd, text, PATH_BYTES_MAX - 1, (off_t)offset);
	close(fd);
	text[count < 0 ? 0 : count] = 0;
	return count > 0;
}

/* Opens the file that a call names. Returns its descriptor, or a negative error number. */
static int open_named(unsigned pid, struct mode_call call, struct open_options options)
{
	char path[PATH_BYTES_MAX] = "", link[64], more;
	if (call.path != 0 && !read_of_process(pid, "mem", call.path, path)) return -EPERM;
	int is_descriptor = path[0] == 0 && (call.flags & AT_EMPTY_PATH);
	/* glibc implements lchmod by such a path. */
	if (sscanf(path, "/proc/self/fd/%d%c", &call.directory, &more) == 1) is_descriptor = 1;
	else if (path[0] == '/') call.directory = AT_FDCWD;
	if (call.directory == AT_FDCWD) snprintf(link, sizeof link, "/proc/%u/cwd", pid);
	else snprintf(link, sizeof link, "/proc/%u/fd/%d", pid, call.directory);
	int base = open(link, O_PATH | O_CLOEXEC);
	if (base < 0) return -EBADF;
	if (is_descriptor && !call.creates) return base;
	options.resolve = NO_MAGIC_LINKS;
	int fd = (int)syscall(NR_OPENAT2, base, path, &options, sizeof options), error = errno;
	close(base);
	return fd < 0 ? -error : fd;
}

static int change_mode(unsigned pid, struct mode_call call)
{
	int fd = open_named(
		pid, call, (struct open_options){.flags = O_PATH | (call.flags & AT_SYMLINK_NOFOLLOW ? O_NOFOLLOW : 0)});
	if (fd < 0) return fd;
	char link[64];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	int result = chmod(link, (mode_t)call.mode) < 0 ? -errno : 0;
	close(fd);
	return result;
}

/* Returns the new file's descriptor in the build, or a negative error number. */
static int create_file(int listener, const struct seccomp_notif *request, struct mode_call call)
{
	char status[PATH_BYTES_MAX];
	const char *mask = read_of_process(request->pid, "status", 0, status) ? strstr(status, "\nUmask:") : NULL;
	if (mask == NULL || !(call.flags & O_CREAT)) return -EPERM;
	umask((mode_t)strtoul(mask + strlen("\nUmask:"), NULL, 8));
	int fd = open_named(request->pid, call,
		(struct open_options){.flags = (call.flags & (O_ACCMODE | O_APPEND)) | O_CREAT | O_EXCL, .mode = call.mode});
	if (fd < 0) return fd == -EEXIST && !(call.flags & O_EXCL) ? -EPERM : fd;
	struct added_descriptor added = {.id = request->id, .from = (uint32_t)fd, .to_flags = call.flags & O_CLOEXEC};
	int result = ioctl(listener, ADD_DESCRIPTOR, &added);
	close(fd);
	return result < 0 ? -EPERM : result;
}

static void answer_set_id_call(int listener)
{
	static int is_logged;
	struct seccomp_notif request = {0};
	if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &request) < 0) return; /* the caller was interrupted */
	struct mode_call call = decode_call(&request.data);
	call.mode &= 07777 & ~SET_ID_BITS;
	int result = call.creates ? create_file(listener, &request, call) : change_mode(request.pid, call);
	if (!is_logged)
		dprintf(STDERR_FILENO,
			"mesh: the sandbox drops setuid and setgid bits; an archive gets them only under fakeroot\n");
	is_logged = 1;
	struct seccomp_notif_resp response = {
		.id = request.id, .val = result < 0 ? 0 : result, .error = result < 0 ? result : 0};
	ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
}
