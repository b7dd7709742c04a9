// oldring makes argv[1] requests on an io_uring. It then answers each line with the result of one more.
#include <assert.h>
#include <linux/io_uring.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { ENTRIES = 256 };

static struct io_uring_params p;
static char *queues;
static int ring;

#define FIELD(offset) (*(unsigned *)(queues + p.offset))

static void submit(int count) {
	FIELD(sq_off.tail) += count;
	assert(syscall(SYS_io_uring_enter, ring, count, count, IORING_ENTER_GETEVENTS, 0, 0) == count);
	assert((FIELD(cq_off.head) += count) == FIELD(cq_off.tail));
}

int main(int argc, char **argv) {
	assert(argc == 2 && (ring = syscall(SYS_io_uring_setup, ENTRIES, &p)) >= 0);
	queues = mmap(0, p.sq_off.array + 4 * ENTRIES, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQ_RING);
	for (long left = atol(argv[1]); left > 0; left -= ENTRIES) submit(left < ENTRIES ? left : ENTRIES);
	for (char line[16]; fgets(line, sizeof line, stdin); fflush(stdout)) submit(1), printf("%u\n", FIELD(sq_off.head));
}
