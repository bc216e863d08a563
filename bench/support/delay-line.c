/*
 * delay-line TAP TAP MICROSECONDS: passes frames between two TAP devices, each after a fixed delay. Many kernels lack
 * netem. The program exits at the end of its standard input.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

/* Further frames wait in the devices, which drop them when they are full. */
#define FRAMES_MAX 4096

static struct frame {
	long long due_us;
	int to;
	ssize_t size;
	char bytes[2048];
} frames[FRAMES_MAX];

static long long now_us(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static int attach(const char *name)
{
	struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI};
	snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
	int fd = open("/dev/net/tun", O_RDWR);
	if (fd < 0 || ioctl(fd, TUNSETIFF, &request) < 0) err(1, "%s", name);
	return fd;
}

int main(int argc, char **argv)
{
	if (argc != 4) errx(2, "usage: delay-line TAP TAP MICROSECONDS");
	struct pollfd ends[] = {{attach(argv[1]), POLLIN, 0}, {attach(argv[2]), POLLIN, 0}, {0, POLLIN, 0}};
	for (unsigned first = 0, end = 0; ends[2].revents == 0;) {
		struct frame *next = &frames[first % FRAMES_MAX];
		long long left_us = next->due_us - now_us();
		if (first != end && left_us <= 0) {
			if (write(next->to, next->bytes, (size_t)next->size) < 0) warn("a frame was lost");
			first++;
			continue;
		}
		struct timespec left = {left_us / 1000000, left_us % 1000000 * 1000};
		if (ppoll(ends, 3, first == end ? NULL : &left, NULL) < 0) err(1, "ppoll");
		for (int side = 0; side < 2 && end - first < FRAMES_MAX; side++) {
			if (ends[side].revents == 0) continue;
			struct frame *frame = &frames[end++ % FRAMES_MAX];
			frame->size = read(ends[side].fd, frame->bytes, sizeof frame->bytes);
			if (frame->size < 0) err(1, "%s", argv[1 + side]);
			frame->to = ends[1 - side].fd;
			frame->due_us = now_us() + atoll(argv[3]);
		}
	}
}
