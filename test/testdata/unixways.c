// unixways serve PATH: greets all who connect. unixways try PATH: connects by the ways that are not connect(2).
#define _GNU_SOURCE
#include <linux/io_uring.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

static void say(const char *way, int s, int result) {
	char c;
	printf("%s: %s\n", way, result == 1 ? "absent" : result == 0 && read(s, &c, 1) == 1 ? "ok" : "refused");
}

// The call of a program of 32 bits, which has its code and its stack below 4 GiB.
static int socketcall(int s, struct sockaddr_un *to) {
	// mov r8, rsp; mov rsp, rsi; mov r9, rbx; mov ecx, edi; mov ebx, 3; mov eax, 102; int 0x80; mov rbx, r9; mov rsp, r8; ret
	const char code[] = "\x49\x89\xe0\x48\x89\xf4\x49\x89\xd9\x89\xf9\xbb\3\0\0\0\xb8\x66\0\0\0\xcd\x80\x4c\x89\xcb\x4c\x89\xc4\xc3";
	char *low = mmap(0, 4096, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS | MAP_32BIT, -1, 0);
	unsigned args[] = {s, (unsigned long)memcpy(low + 256, to, sizeof *to), sizeof *to};
	int status;
	if (!fork()) _exit(((int (*)(void *, void *))memcpy(low, code, sizeof code))(memcpy(low + 128, args, sizeof args), low + 4096) != 0);
	wait(&status);
	return WIFSIGNALED(status) ? 1 : -WEXITSTATUS(status);
}

static int uring(int s, struct sockaddr_un *to) {
	struct io_uring_params p = {0};
	int ring = syscall(SYS_io_uring_setup, 1, &p);
	if (ring < 0) return 1;
	char *rings = mmap(0, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQ_RING);
	struct io_uring_sqe *entry = mmap(0, sizeof *entry, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQES);
	*entry = (struct io_uring_sqe){.opcode = IORING_OP_CONNECT, .fd = s, .addr = (unsigned long)to, .off = sizeof *to};
	*(unsigned *)(rings + p.sq_off.tail) = 1;
	syscall(SYS_io_uring_enter, ring, 1, 1, IORING_ENTER_GETEVENTS, 0, 0);
	return ((struct io_uring_cqe *)(rings + p.cq_off.cqes))->res;
}

int main(int argc, char **argv) {
	struct sockaddr_un to = {AF_UNIX};
	int s = socket(AF_UNIX, SOCK_STREAM, 0), second = socket(AF_UNIX, SOCK_STREAM, 0);
	strcpy(to.sun_path, argv[2]);
	if (!strcmp(argv[1], "try")) {
		int by_ring = uring(second, &to); // first, for it would find the proxy of the other
		say("socketcall", s, socketcall(s, &to));
		say("io_uring", second, by_ring);
		return 0;
	}
	if (bind(s, (void *)&to, sizeof to) || listen(s, 9) || daemon(1, 0)) return perror(argv[2]), 1;
	for (signal(SIGPIPE, SIG_IGN);; close(second)) write(second = accept(s, 0, 0), "x", 1);
}
