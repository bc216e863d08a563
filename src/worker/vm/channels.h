/*
 * The protocol between host/mesh-vm.c and guest/mesh-init.c. They talk through files at the top of the shared file
 * system, which exist only in its server. Hosts and guests are all little-endian.
 */
#include <stdint.h>

#define SHARE_TAG "mesh"
/* The guest prints this on its console when its drivers are loaded. Snapshots are taken then. */
#define READY_LINE "mesh-init: ready"

/* The guest reads `orders` and `stdin`, and writes the others. `report` takes the lines of ../sandbox/report.c. */
enum channel { ORDERS, STDIN, STDOUT, STDERR, REPORT, OUTPUTS, CHANNEL_COUNT };
static const char *const CHANNEL_NAMES[CHANNEL_COUNT] = {"orders", "stdin", "stdout", "stderr", "report", "outputs"};

/* Interval at which the guest reads the `orders` channel, which doubles as its heartbeat. */
#define BEAT_MS 250

struct orders {
	int64_t seconds, nanoseconds;
	uint8_t seed[64];
	uint16_t must_stop, has_stdin;
	uint16_t rows, columns; /* 0 without a terminal */
};

/*
 * `outputs` is a stream of records. An entry's header is followed by its name, and for a link by its target. A DATA
 * header is followed by bytes of the most recent file; holes are not sent.
 */
enum record_kind { DIRECTORY = 1, DIRECTORY_END, REGULAR_FILE, DATA, LINK, SPECIAL_FILE, STREAM_END, HARD_LINK };

struct record {
	uint8_t kind, name_length;
	uint16_t mode;
	uint32_t length; /* bytes of target or data; for a file, 1 if hard links may follow */
	uint64_t position; /* file size, data offset, or index of a hard link's target */
};

/* Maximum number of hard link targets, which the host keeps open. Further files are sent once per name. */
#define LINKED_FILES_MAX 512

/* Maximum output depth. It exceeds the limit for trees, so the store rejects any output that is cut off here. */
#define OUTPUT_DEPTH_MAX 200
/* Overhead per entry that counts against the disk limit, as in ../running/disk-use.ts. */
#define ENTRY_BYTES 256
