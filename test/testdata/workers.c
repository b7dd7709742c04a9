// A parent and four workers that share two tables since fork, except for the pages that each has since changed, dropped
// or never touched. For each line of input, it checks the memory of all and prints "ok" and their total Pss in MiB.
// After the line "write", each process changes further pages first.
#define _GNU_SOURCE
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { page = 4096, pages = 4096, processes = 5 };

static unsigned char *tables[2], values[2][pages];

static void set(int table, int i, int value) { memset(tables[table] + i * page, values[table][i] = value, page); }

// change writes to some pages and drops others, which must then read as zeros.
static void change(int seed) {
	for (int table = 0; table < 2; table++)
		for (int i = seed % 50; i + 1 < pages; i += 100) {
			set(table, i, 200 + seed % 50);
			values[table][i + 1] = 0;
			madvise(tables[table] + (i + 1) * page, page, MADV_DONTNEED);
		}
}

// check returns the Pss in KiB.
static long check(void) {
	for (int table = 0; table < 2; table++)
		for (long i = 0; i < pages * page; i += 512)
			if (tables[table][i] != values[table][i / page])
				printf("%d: page %ld of table %d is wrong\n", getpid(), i / page, table), exit(1);
	long pss = 0;
	char line[200];
	FILE *f = fopen("/proc/self/smaps_rollup", "r");
	while (fgets(line, sizeof line, f))
		sscanf(line, "Pss_Anon: %ld", &pss);
	fclose(f);
	return pss;
}

int main(void) {
	setbuf(stdout, NULL);
	tables[0] = mmap(0, pages * page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	tables[1] = (unsigned char *)((long)sbrk((pages + 1) * page) / page * page + page);
	for (int i = 0; i < 2 * pages; i++)
		if (i % 64)
			set(i / pages, i % pages, 1 + i % 199);
	sigset_t asked;
	sigemptyset(&asked), sigaddset(&asked, SIGUSR1), sigprocmask(SIG_BLOCK, &asked, NULL);
	pid_t workers[processes];
	siginfo_t info;
	for (int n = 1; n < processes; n++)
		if (!(workers[n] = fork())) {
			close(0);
			sbrk(n * page);
			for (change(2 * n);;) {
				if (sigwaitinfo(&asked, &info) < 0)
					continue;
				if (info.si_int)
					change(20 + 2 * n);
				sigqueue(getppid(), SIGUSR1, (union sigval){.sival_int = check()});
			}
		}
	change(0);
	for (char line[20]; fgets(line, sizeof line, stdin);) {
		int writes = !strcmp(line, "write\n");
		if (writes)
			change(20);
		long total = 0;
		for (int n = 1; n < processes; n++) {
			sigqueue(workers[n], SIGUSR1, (union sigval){.sival_int = writes});
			while (sigwaitinfo(&asked, &info) < 0) {
			}
			total += info.si_int;
		}
		printf("ok %ld\n", (total + check()) >> 10);
	}
	for (int n = 1; n < processes; n++)
		kill(workers[n], SIGKILL);
}
