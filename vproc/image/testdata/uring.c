// uring sets up the io_uring that its argument names. For each line of its input it then checks the ring, and prints
// "ok". The line "use" asks for checks that consume the state.
#define _GNU_SOURCE
#include <linux/io_uring.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define CHECK(x) ((x) || (printf("line %d: %s (%m)\n", __LINE__, #x), exit(1), 0))
#define IS(name) !strcmp(argv[1], name)
#define REGISTER(r, what, with, count) syscall(SYS_io_uring_register, (r).fd, what, with, count)

enum { NO_SQARRAY = 1 << 16 };

struct ring {
	int fd;
	struct io_uring_params p;
	char *sq, *cq;
	struct io_uring_sqe *entries;
};

#define SQ(r, field) ((unsigned *)((r)->sq + (r)->p.sq_off.field))
#define CQ(r, field) ((unsigned *)((r)->cq + (r)->p.cq_off.field))

static void *map(int fd, size_t size, off_t offset) {
	void *at = mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, offset);
	return CHECK(at != MAP_FAILED), at;
}

static struct ring set_up(unsigned size, unsigned flags) {
	struct ring r = {.p = {.flags = flags, .cq_entries = flags & IORING_SETUP_CQSIZE ? 1000 : 0}};
	CHECK((r.fd = syscall(SYS_io_uring_setup, size, &r.p)) >= 0);
	r.sq = r.cq = map(r.fd, r.p.cq_off.cqes + 16 * r.p.cq_entries, IORING_OFF_CQ_RING);
	if (!(flags & NO_SQARRAY)) r.sq = map(r.fd, r.p.sq_off.array + 4 * r.p.sq_entries, IORING_OFF_SQ_RING);
	r.entries = map(r.fd, 64 * r.p.sq_entries, IORING_OFF_SQES);
	return r;
}

static void queue(struct ring *r, struct io_uring_sqe entry) {
	unsigned slot = (*SQ(r, tail))++ & *SQ(r, ring_mask);
	r->entries[slot] = entry;
	if (!(r->p.flags & NO_SQARRAY)) SQ(r, array)[slot] = slot;
}

static void enter(struct ring *r, int count, int wait) {
	CHECK(syscall(SYS_io_uring_enter, r->fd, count, wait, IORING_ENTER_GETEVENTS, 0, 0) == count);
}

static void run(struct ring *r, struct io_uring_sqe entry) { queue(r, entry), enter(r, 1, 1); }

static struct io_uring_cqe *reap(struct ring *r) {
	CHECK(*CQ(r, head) != *CQ(r, tail));
	return (struct io_uring_cqe *)CQ(r, cqes) + ((*CQ(r, head))++ & *CQ(r, ring_mask));
}

static void advance(struct ring *r, long count) {
	for (int n; count > 0; count -= n) {
		n = count < r->p.sq_entries ? count : r->p.sq_entries;
		*SQ(r, tail) += n, enter(r, n, n), *CQ(r, head) += n;
	}
}

// sibling starts a process that ends with this one, and returns once it has closed a descriptor.
static void sibling(int closed) {
	int ends[2], parent = syscall(SYS_pidfd_open, getpid(), 0);
	pipe(ends);
	if (!syscall(SYS_clone, 0x8000 | SIGCHLD, 0, 0, 0, 0)) // CLONE_PARENT
		close(closed), close(ends[0]), close(ends[1]), poll(&(struct pollfd){parent, POLLIN}, 1, -1), _exit(0);
	close(parent), close(ends[1]), read(*ends, ends + 1, 1), close(*ends);
}

static int next(int *use) {
	char line[16];
	if (!fgets(line, sizeof line, stdin)) exit(0);
	return *use = *line == 'u', 1;
}

int main(int argc, char **argv) {
	setbuf(stdout, 0);
	int use, event = eventfd(0, 0), epoll = epoll_create1(0);
	static char buffer[4096];
	struct ring r = set_up(8, IS("one thread") ? IORING_SETUP_SINGLE_ISSUER : IS("restrictions") ? IORING_SETUP_R_DISABLED : 0);
	if (IS("idle")) {
		struct ring large = set_up(256, NO_SQARRAY | IORING_SETUP_CQSIZE | IORING_SETUP_COOP_TASKRUN);
		unsigned position = 100003;
		advance(&large, position), advance(&r, 15), CHECK(!madvise(r.entries, 1, MADV_DONTFORK));
		run(&r, (struct io_uring_sqe){.user_data = 40}), run(&r, (struct io_uring_sqe){.user_data = 41}); // they wrap around
		queue(&r, (struct io_uring_sqe){.opcode = IORING_OP_WRITE, .fd = event, .addr = (long)&(long){7}, .len = 8, .user_data = 42});
		CHECK(!epoll_ctl(epoll, EPOLL_CTL_ADD, r.fd, &(struct epoll_event){EPOLLIN}));
		for (; next(&use); puts("ok")) {
			run(&large, (struct io_uring_sqe){.flags = IOSQE_ASYNC, .user_data = ++position}); // which leaves a kernel thread
			CHECK(reap(&large)->user_data == position && *SQ(&large, head) == position && *CQ(&large, tail) == position);
			CHECK(epoll_wait(epoll, &(struct epoll_event){0}, 1, 0) == 1 && *SQ(&r, head) == 17 && *SQ(&r, tail) == 18);
			if (!use) continue;
			enter(&r, 1, 3);
			CHECK(reap(&r)->user_data == 40 && reap(&r)->user_data == 41 && reap(&r)->res == 8);
			CHECK(read(event, buffer, 8) == 8 && *buffer == 7 && epoll_wait(epoll, &(struct epoll_event){0}, 1, 0) == 0);
			CHECK(malloc(1 << 25)); // the address space is free again
		}
	} else if (IS("poll")) {
		queue(&r, (struct io_uring_sqe){.opcode = IORING_OP_POLL_ADD, .fd = event, .poll_events = POLLIN}), enter(&r, 1, 0);
	} else if (IS("timeout behind an extra completion")) { // so there are as many completions as requests
		run(&r, (struct io_uring_sqe){.opcode = IORING_OP_MSG_RING, .fd = r.fd});
		queue(&r, (struct io_uring_sqe){.opcode = IORING_OP_TIMEOUT, .addr = (long)(long[]){9999, 0}, .len = 1}), enter(&r, 1, 0);
	} else if (IS("extra completion")) {
		run(&r, (struct io_uring_sqe){.opcode = IORING_OP_MSG_RING, .fd = r.fd});
	} else if (IS("provided buffers")) {
		run(&r, (struct io_uring_sqe){.opcode = IORING_OP_PROVIDE_BUFFERS, .fd = 1, .addr = (long)buffer, .len = 8});
	} else if (IS("polling thread")) {
		CHECK(syscall(SYS_io_uring_setup, 1, &(struct io_uring_params){.flags = IORING_SETUP_SQPOLL}) >= 0);
	} else if (IS("buffers")) {
		CHECK(!REGISTER(r, IORING_REGISTER_BUFFERS, (&(struct iovec){buffer, 8}), 1));
	} else if (IS("files")) {
		CHECK(!REGISTER(r, IORING_REGISTER_FILES, &event, 1));
	} else if (IS("eventfd")) {
		CHECK(!REGISTER(r, IORING_REGISTER_EVENTFD, &event, 1));
	} else if (IS("personality")) {
		CHECK(REGISTER(r, IORING_REGISTER_PERSONALITY, 0, 0) > 0);
	} else if (IS("clock")) {
		CHECK(!REGISTER(r, 29, (int[4]){7}, 0)); // IORING_REGISTER_CLOCK, CLOCK_BOOTTIME
	} else if (IS("busy polling")) {
		CHECK(!REGISTER(r, 27, (int[4]){50}, 1)); // IORING_REGISTER_NAPI
	} else if (IS("restrictions")) {
		CHECK(!REGISTER(r, IORING_REGISTER_RESTRICTIONS, &(struct io_uring_restriction){IORING_RESTRICTION_SQE_OP}, 1));
		CHECK(!REGISTER(r, IORING_REGISTER_ENABLE_RINGS, 0, 0));
	} else if (IS("registered descriptor")) {
		CHECK(REGISTER(r, IORING_REGISTER_RING_FDS, (&(struct io_uring_rsrc_update){.offset = 15, .data = r.fd}), 1) == 1);
	} else if (IS("closed descriptor")) {
		close(r.fd);
	} else if (IS("limited address space")) {
		setrlimit(RLIMIT_AS, &(struct rlimit){1 << 30, 1 << 30});
	} else if (IS("shared descriptor") || IS("shared mapping")) {
		close(event), close(epoll), sibling(IS("shared mapping") ? r.fd : -1);
	}
	while (next(&use)) puts("ok");
}
