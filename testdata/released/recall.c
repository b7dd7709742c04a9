// The process in the checkpoint fixture. It needs neither libc nor the vDSO, so its image is small and runs on any kernel.
// It appends each input byte to a buffer and to a pipe. At end of input it prints both and exits with their length.
#include <sys/syscall.h>

static long call(long number, long a, long b, long c)
{
	asm volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c) : "rcx", "r11", "memory");
	return number;
}

static char text[64];
static int ends[2];

void _start(void)
{
	long n = 0;

	call(SYS_pipe, (long)ends, 0, 0);
	while (n < sizeof text / 2 && call(SYS_read, 0, (long)(text + n), 1) == 1)
		n += call(SYS_write, ends[1], (long)(text + n), 1);
	n += call(SYS_read, ends[0], (long)(text + n), n);
	call(SYS_exit, call(SYS_write, 1, (long)text, n), 0, 0);
}
