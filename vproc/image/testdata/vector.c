// vector keeps a value in a YMM register while it waits for a byte of input. It then calls a function that the dynamic
// loader has yet to bind, and reads the clock. Its exit status is 0 if the register and its stack are intact.
#define _GNU_SOURCE
#include <sched.h>
#include <time.h>
#include <unistd.h>

__attribute__((noinline)) static int bind_below_canary(void) {
	volatile unsigned char canary[4096];
	for (unsigned i = 0; i < sizeof canary; i++)
		canary[i] = 0xa5;
	struct timespec now;
	if (sched_getcpu() < 0 || clock_gettime(CLOCK_REALTIME, &now) != 0)
		return 3;
	for (unsigned i = 0; i < sizeof canary; i++)
		if (canary[i] != 0xa5)
			return 4;
	return 0;
}

int main(void) {
	long before[4] = {1, 2, 3, 4}, after[4], count = 0;
	char byte;
	if (write(1, "ready\n", 6) != 6)
		return 1;
	__asm__ volatile("vmovdqu %2, %%ymm9; syscall; vmovdqu %%ymm9, %1"
			 : "+a"(count), "=m"(after)
			 : "m"(before), "D"(0L), "S"(&byte), "d"(1L)
			 : "rcx", "r11", "xmm9", "memory");
	for (int i = 0; i < 4; i++)
		if (count != 1 || after[i] != before[i])
			return 2;
	return bind_below_canary();
}
