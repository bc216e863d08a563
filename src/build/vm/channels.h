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

/* The guest reads the orders this often, which also shows that it is alive. */
#define BEAT_MS 250

struct orders {
	int64_t seconds, nanoseconds;
	uint8_t seed[64];
	uint16_t must_stop, has_stdin;
	uint16_t rows, columns; /* 0 without a terminal */
};

/*
 * `outputs` is a list of records. A name follows the head of a directory, a file, a link and anything else; then comes the
 * target of a link. The bytes of the last file follow the head of a data record, and its holes are not sent.
 */
enum record_kind { DIRECTORY = 1, DIRECTORY_END, REGULAR_FILE, DATA, LINK, SPECIAL_FILE, STREAM_END, HARD_LINK };

struct record {
	uint8_t kind, name_length;
	uint16_t mode;
	uint32_t length; /* of the target or the data; of a file, 1 if hard links to it may follow */
	uint64_t position; /* the size of a file, the offset of data in it, or which of those files a hard link names */
};

/* The host keeps each of them open. Further files are sent once for each of their names. */
#define LINKED_FILES_MAX 512

/* No tree is that deep, so an output that is cut off here is refused by the store. */
#define OUTPUT_DEPTH_MAX 200
/* What each entry counts against the disk limit besides its bytes, as in ../running/disk-use.ts. */
#define ENTRY_BYTES 256
