// filtered has two threads with seccomp filters: one that they share, which kills for nearly all calls, and one that
// only the second has. For each line that it reads it prints the errors of getppid and getuid in both. At the end of its
// input it gives both a further filter, which works only if the first thread's are the other's, too.
// It is nobody, without no_new_privs; with the argument "pause" it may pause and kill, and with "strict" it is in
// that mode instead.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define ON(nr, result) BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_##nr, 0, 1), BPF_STMT(BPF_RET, result)
#define ALLOW(nr) ON(nr, SECCOMP_RET_ALLOW)
#define INSTALL(flags, otherwise, ...) ({ \
	struct sock_filter f[] = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0), __VA_ARGS__, BPF_STMT(BPF_RET, otherwise)}; \
	syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &(struct sock_fprog){sizeof f / sizeof *f, f}); })

static pthread_barrier_t turn;
static char line[64], *end;
static int ending;

static void tell(void) {
	end += sprintf(end, "%d ", syscall(SYS_getppid) < 0 ? errno : 0);
	end += sprintf(end, "%d ", syscall(SYS_getuid) < 0 ? errno : 0);
}

static void *second(void *arg) {
	pthread_barrier_wait(&turn), pthread_barrier_wait(&turn);
	INSTALL(0, SECCOMP_RET_ALLOW, ON(getuid, SECCOMP_RET_ERRNO | 88));
	syscall(SYS_setresuid, 65534, 65534, 65534);
	for (pthread_barrier_wait(&turn);; pthread_barrier_wait(&turn)) {
		pthread_barrier_wait(&turn);
		if (ending) prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), _exit(!!INSTALL(SECCOMP_FILTER_FLAG_TSYNC, SECCOMP_RET_ALLOW, ALLOW(read)));
		tell();
	}
}

int main(int argc, char **argv) {
	pthread_t t;
	char c;
	closefrom(3);
	if (argc > 1 && *argv[1] == 's')
		for (prctl(PR_SET_SECCOMP, SECCOMP_MODE_STRICT); read(0, &c, 1) == 1 || syscall(SYS_exit, 0);) write(1, "strict\n", 7);
	pthread_barrier_init(&turn, 0, 2), pthread_create(&t, 0, second, 0), pthread_barrier_wait(&turn);
	INSTALL(SECCOMP_FILTER_FLAG_TSYNC, SECCOMP_RET_KILL_PROCESS, ON(getppid, SECCOMP_RET_ERRNO | 77), ALLOW(getuid), ALLOW(read),
		ALLOW(write), ALLOW(futex), ALLOW(seccomp), ALLOW(prctl), ALLOW(setresuid), ALLOW(exit_group),
		ON(pause, argc > 1 ? SECCOMP_RET_ALLOW : SECCOMP_RET_KILL_PROCESS), ON(kill, argc > 1 ? SECCOMP_RET_ALLOW : SECCOMP_RET_KILL_PROCESS));
	syscall(SYS_setresuid, 65534, 65534, 65534);
	pthread_barrier_wait(&turn), pthread_barrier_wait(&turn);
	for (;; *end++ = '\n', write(1, line, end - line)) {
		ending = read(0, &c, 1) != 1, end = line;
		tell(), pthread_barrier_wait(&turn), pthread_barrier_wait(&turn);
	}
}
