// A 32-bit program without a C library. map32 HOW [SEGMENT] maps descriptor 5 or a segment, writes "ok" or "refused", and waits for the end
// of its input. HOW is mmap2, old_mmap, shmat or ipc.
__asm__(".globl _start\n_start: push %esp\ncall run");

static int call(int nr, int a, int b, int c, int d, int e) {
	__asm__ volatile("push %%ebp; xor %%ebp, %%ebp; int $0x80; pop %%ebp" : "+a"(nr) : "b"(a), "c"(b), "d"(c), "S"(d), "D"(e) : "memory");
	return nr;
}

void run(char **stack) {
	int segment = 0, words[6] = {0, 4096, 3, 1, 5, 0};
	for (char *digit = stack[3]; digit && *digit; digit++) segment = 10 * segment + *digit - '0';
	char how = stack[2][0];
	unsigned result = how == 'm' ? call(192, 0, 4096, 3, 1, 5) : how == 'o' ? call(90, (int)words, 0, 0, 0, 0) :
		how == 's' ? call(397, segment, 0, 0, 0, 0) : call(117, 21, segment, 0, (int)words, 0);
	if (result > -4096u) call(4, 1, (int)"refused\n", 8, 0, 0);
	else call(4, 1, (int)"ok\n", 3, 0, 0);
	call(3, 0, (int)words, 1, 0, 0);
	call(1, 0, 0, 0, 0, 0);
}
