// huge has memory of hugetlbfs of each kind, 7 pages of 2 MiB in all, and 8 MiB of transparent huge pages. For each line
// that it reads it checks and changes what it has written, and prints "ok", how many of its areas have large pages, and
// the MiB that are in transparent ones.
#define _GNU_SOURCE
#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { page = 2 << 20, rw = PROT_READ | PROT_WRITE };

static char *map(int pages, int flags, int fd, int first) {
	char *at = mmap(0, pages * page, rw, flags, fd, first * page);
	assert(at != MAP_FAILED);
	return at;
}

int main(void) {
	int fd = memfd_create("huge", MFD_HUGETLB);
	assert(!ftruncate(fd, 2 * page));
	char *own = map(3, MAP_PRIVATE | MAP_ANONYMOUS | MAP_HUGETLB, -1, 0); // its last page is never touched
	char *shared = map(1, MAP_SHARED | MAP_ANONYMOUS | MAP_HUGETLB, -1, 0);
	char *file = map(2, MAP_SHARED, fd, 0), *copy = map(1, MAP_PRIVATE, fd, 1);
	char *thp = map(5, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), line[256], c;
	thp += -(long)thp & (page - 1);
	assert(!madvise(thp, 4 * page, MADV_HUGEPAGE));
	char *places[] = {own + 5000, own + 2 * page - 1, shared + 9, file + page + 7, copy + 8, thp, thp + page + 5000,
			  thp + 2 * page, thp + 4 * page - 1};
	for (char round = 0; fgets(line, sizeof line, stdin); round++) {
		assert(!mprotect(own + page, page, rw));
		for (int i = 0; i < 9; i++) assert((*places[i])++ == round);
		assert(!mprotect(own + page, page, PROT_READ));
		assert(pread(fd, &c, 1, page + 7) == 1 && c == round + 1 && !file[page + 8] && copy[7] == 1 && !own[0]);
		int large = 0, transparent = 0, kB;
		FILE *f = fopen("/proc/self/smaps", "r");
		while (fgets(line, sizeof line, f)) {
			large += sscanf(line, "KernelPageSize: %d", &kB) == 1 && kB == page >> 10;
			if (sscanf(line, "Size: %d", &kB) == 1) c = kB == 4 * page >> 10;
			if (c && sscanf(line, "AnonHugePages: %d", &kB) == 1) transparent += kB >> 10;
		}
		fclose(f);
		printf("ok %d %d\n", large, transparent);
		fflush(stdout);
	}
	return own[2 * page];
}
