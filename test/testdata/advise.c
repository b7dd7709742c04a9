// advise WAY NODE migrates to NODE, gives MADV_WIPEONFORK and forks. The child and then the parent print how many
// pages still have data.
#define _GNU_SOURCE
#include <assert.h>
#include <linux/io_uring.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

enum { SIZE = 24 << 20, SYS_migrate = 0x5506 };

static struct io_uring_params params;

// foreign_ring takes a ring from a new process, which lacks no pages.
static int foreign_ring(void) {
	int ring, pid;
	FILE *from = popen("exec /srv/advise", "r");
	assert(fread(&pid, sizeof pid, 1, from) && fread(&ring, sizeof ring, 1, from) && fread(&params, sizeof params, 1, from));
	ring = syscall(SYS_pidfd_getfd, syscall(SYS_pidfd_open, pid, 0), ring, 0);
	kill(pid, SIGKILL);
	pclose(from);
	return ring;
}

static int by_ring(int ring, char *m) {
	if (ring < 0) return -1;
	char *rings = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQ_RING);
	struct io_uring_sqe *entry = mmap(0, sizeof *entry, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQES);
	*entry = (struct io_uring_sqe){.opcode = IORING_OP_MADVISE, .addr = (unsigned long)m, .len = SIZE, .fadvise_advice = MADV_WIPEONFORK};
	*(unsigned *)(rings + params.sq_off.tail) = 1;
	assert(syscall(SYS_io_uring_enter, ring, 1, 1, IORING_ENTER_GETEVENTS, 0, 0) == 1);
	return ((struct io_uring_cqe *)(rings + params.cq_off.cqes))->res;
}

static int advise(const char *way, char *m) {
	if (!strcmp(way, "ring")) return by_ring(syscall(SYS_io_uring_setup, 1, &params), m);
	if (!strcmp(way, "foreign-ring")) return by_ring(foreign_ring(), m);
	if (!strcmp(way, "pidfd"))
		return syscall(SYS_process_madvise, syscall(SYS_pidfd_open, getpid(), 0), &(struct iovec){m, SIZE}, 1, MADV_WIPEONFORK, 0);
	if (!strcmp(way, "userfaultfd") && syscall(SYS_userfaultfd, 0) < 0) return -1;
	return madvise(m, SIZE, MADV_WIPEONFORK);
}

int main(int argc, char **argv) {
	if (argc < 3) {
		int head[] = {getpid(), syscall(SYS_io_uring_setup, 1, &params)};
		assert(write(1, head, sizeof head) > 0 && write(1, &params, sizeof params) > 0);
		return pause();
	}
	char *m = mmap(0, SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	int status, pages = 0;
	if (!fork()) _exit(advise(argv[1], m) < 0);
	if (wait(&status) > 0 && WIFEXITED(status) && WEXITSTATUS(status)) return puts("unsupported") < 0;
	memset(m, 1, SIZE);
	assert(syscall(SYS_migrate, atoi(argv[2])) == 0);
	assert(advise(argv[1], m) >= 0);
	if (fork()) wait(0);
	for (int at = 0; at < SIZE; at += 4096) pages += m[at];
	printf("%d\n", pages);
}
