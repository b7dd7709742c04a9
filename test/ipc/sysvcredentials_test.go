package ipc_test

import "ssi/test/harness"

// Each operation of one thread is judged by the credentials that it has at that moment.
func sysvChangedCredentials(c *harness.Cluster) {
	const script = `def grants(s, q): return semop(s, (0, 1, 0)), send(q, 1, b"x"), receive(q, flags=NOWAIT)
def objects(mode):
    return there(sys.argv[1], f"os.setegid(70), os.seteuid(7), call(\"semget\", 0, 1, {mode}), call(\"msgget\", 0, {mode})")[2:]
for mode in 0o600, 0o660, 0o666, 0o606, 0o066, 0o644:
    s, q = objects(mode)
    for uid, gid, groups in (7, 9, []), (8, 70, []), (8, 9, [70]), (8, 9, []), (8, 9, [70]), (0, 0, []), (7, 9, [70]):
        os.setgroups(groups), os.setegid(gid), os.seteuid(uid)
        print(oct(mode), uid, gid, groups, grants(s, q))
        os.seteuid(0)
    print(call("semctl", s, 0, GETPID) == os.getpid())
s, q = objects(0o666)
print(grants(s, q), call("unshare", 0x8000000), semop(s, (0, 1, 0))) # CLONE_NEWIPC`
	c.ExpectEqual("on another node", c.Script(1, withSysV(script)+" 2"), c.Script(1, withSysV(script)+" 1"))
	c.Script(1, "ipcrm -a")
}
