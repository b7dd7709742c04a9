// Prints its node and the type of its output, and then seeks back to fill in the start of that line.
// With an argument, it first unpins itself and computes until that file exists.
#include <signal.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

int main(int argc, char **argv) {
	if (argc > 1)
		for (signal(SIGSTKFLT, SIG_DFL); access(argv[1], F_OK);)
			for (volatile int i = 0; i < 20000000; i++) {
			}
	struct stat st;
	off_t start = lseek(1, 0, SEEK_CUR);
	dprintf(1, "???? on%ld %s\n", syscall(0x5501), !fstat(1, &st) && S_ISREG(st.st_mode) ? "file" : "other");
	if (lseek(1, start, SEEK_SET) < 0 || write(1, "head", 4) != 4 || lseek(1, 0, SEEK_END) < 0)
		perror("seeker");
	return dprintf(1, "end\n") != 4;
}
