// A user of libdlm, with a resource for each of the six modes. It leaves its lockspace behind.
//
//	modes hold   locks each in its mode, for longer than it lives
//	modes try    prints for each which modes it gets
//	modes wait   waits until it has had each alone
#include <err.h>
#include <errno.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/types.h>
#include <libdlm.h>

static int lock(dlm_lshandle_t space, char resource, int mode, int flags)
{
	struct dlm_lksb b = {0};
	if (dlm_ls_lock_wait(space, mode, &b, flags, &resource, 1, 0, NULL, NULL, NULL)) {
		if (errno != EAGAIN)
			err(1, "lock");
		return 0;
	}
	if (!(flags & LKF_PERSISTENT) && dlm_ls_unlock_wait(space, b.sb_lkid, 0, &b))
		err(1, "unlock");
	return 1;
}

int main(int argc, char **argv)
{
	if (argc != 2)
		errx(2, "hold, try or wait");
	dlm_lshandle_t space = dlm_create_lockspace("modes", 0666);
	if (!space && errno == EPERM)
		space = dlm_open_lockspace("modes");
	if (!space)
		err(1, "lockspace");
	for (int held = LKM_NLMODE; held <= LKM_EXMODE; held++) {
		if (!strcmp(argv[1], "hold")) {
			lock(space, 'a' + held, held, LKF_PERSISTENT);
		} else if (!strcmp(argv[1], "wait")) {
			lock(space, 'a' + held, LKM_EXMODE, 0);
		} else {
			for (int mode = LKM_NLMODE; mode <= LKM_EXMODE; mode++)
				putchar(lock(space, 'a' + held, mode, LKF_NOQUEUE) ? 'y' : 'n');
			putchar(held == LKM_EXMODE ? '\n' : ' ');
		}
	}
}
