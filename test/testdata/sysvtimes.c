// sysvtimes WHAT [ID] prints the median time of something, in microseconds.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <mqueue.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/msg.h>
#include <sys/sem.h>
#include <sys/shm.h>
#include <sys/times.h>
#include <time.h>
#include <unistd.h>

static int id, fd;
static struct { long type; char text[64]; } message = {1};
static char block[4096];

static int op(int by, int flags) { return semop(id, &(struct sembuf){0, by, flags}, 1); }
static int semop_twice(void) { return op(1, 0) | op(-1, 0); }
static int undo_twice(void) { return op(1, SEM_UNDO) | op(-1, SEM_UNDO); }
static int msg_twice(void) { return msgsnd(id, &message, 64, 0) | -(msgrcv(id, &message, 64, 0, 0) < 0); }
static int private(void) { return semctl(semget(IPC_PRIVATE, 1, 0600), 0, IPC_RMID); }
static int keyed(void) { return semctl(semget(4711, 1, IPC_CREAT | 0600), 0, IPC_RMID); }
static int attach(void) { return shmdt(shmat(id, 0, 0)); }
static int map(void) { return munmap(mmap(0, 4096, PROT_WRITE, MAP_SHARED, fd, 0), 4096); }
static int named(void) { return sem_close(sem_open("/times", O_CREAT | O_EXCL, 0600, 1)) | sem_unlink("/times"); }
static int create(void) { return close(open("/dev/shm/times.new", O_CREAT | O_EXCL, 0600)) | unlink("/dev/shm/times.new"); }
static int queue(void) { return mq_close(mq_open("/times.new", O_CREAT | O_EXCL, 0600, 0)) | mq_unlink("/times.new"); }
static int no_key(void) { return semget(4712, 1, 0) >= 0 || errno != ENOENT; }
static int no_file(void) { return open("/dev/shm/times.none", O_RDONLY) >= 0 || errno != ENOENT; }
static int intercepted(void) { return times(&(struct tms){0}) == -1; } // the seccomp supervisor lets it continue
static int reopen(void) { return close(open("/dev/shm/times", O_RDWR)); }
static int write4k(void) { return pwrite(fd, block, sizeof block, 0) != sizeof block; }

static double now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1e6 + t.tv_nsec / 1e3;
}

static int by_value(const void *a, const void *b) { return (*(double *)a > *(double *)b) - (*(double *)a < *(double *)b); }

int main(int argc, char **argv) {
	struct { char *name; int (*once)(void), calls; char *file; } all[] = {
		{"semop", semop_twice, 2}, {"undo", undo_twice, 2}, {"msg", msg_twice, 2}, {"private", private, 1}, {"keyed", keyed, 1},
		{"shmat", attach, 1}, {"sem_open", named, 1}, {"mmap", map, 1, "/tmp/times"}, {"open", reopen, 1, "/dev/shm/times"},
		{"write", write4k, 1, "/dev/shm/times"}, {"shm_mmap", map, 1, "/dev/shm/times"},
		{"create", create, 1}, {"mq_open", queue, 1}, {"no_key", no_key, 1}, {"no_file", no_file, 1},
		{"intercepted", intercepted, 1}, {0}}, *what = all;
	while (what->name && strcmp(what->name, argv[1]))
		what++;
	id = argc > 2 ? atoi(argv[2]) : 0;
	if (what->file)
		fd = open(what->file, O_CREAT | O_RDWR, 0600);
	if (what->once()) // the first call may open connections
		return perror(what->name), 1;
	enum { SAMPLES = 20000 };
	static double took[SAMPLES];
	int n = 0, batch = 1; // so that a sample is longer than a look at the clock
	for (double began = now(); n < SAMPLES && now() < began + 3e5;) {
		double before = now();
		for (int i = 0; i < batch; i++)
			if (what->once())
				return perror(what->name), 1;
		double passed = now() - before;
		if (passed < 20)
			batch *= 2, n = 0;
		else
			took[n++] = passed / batch / what->calls;
	}
	qsort(took, n, sizeof *took, by_value);
	printf("%.3f\n", took[n / 2]);
	return what->file && unlink(what->file);
}
