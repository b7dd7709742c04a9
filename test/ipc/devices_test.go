package ipc_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// withDevices is the prelude of the device scripts. They run on node 1; node 2 has the 64 MiB disk vdb.
const withDevices = `PATH=$PATH:/srv:/sbin:/usr/sbin; R=/cluster/node2/dev; W=$(mktemp -d); cd /
there() { ssi onnode 2 "$@" </dev/null; }
soon() { until "$@" >/dev/null 2>&1; do sleep 0.05; done; }
# pair makes the terminal $T of node 2. What is written to 5 is typed there, and 6 reads what it shows.
pair() { mkfifo $W/5 $W/6; ssi onnode 2 devices pair <$W/5 >$W/6 & exec 5>$W/5 6<$W/6; read T <&6; }
# hold runs a command as $P, with 3 as its input and 4 as its output, and prints its first line.
hold() { rm -f $W/3 $W/4; mkfifo $W/3 $W/4; "$@" <$W/3 >$W/4 5>&- 6<&- & P=$!; exec 3>$W/3 4<$W/4; line; }
line() { local l; read -r l <&4; echo "$l"; }
ask() { echo $1 >&3; line; }
end() { exec 3>&-; wait $P; }
shows() { local l; while read -r l <&6; do case $l in *$1*) return;; esac; done; }
nobody() { setpriv --reuid 65534 --regid 65534 "${groups:---clear-groups}" "$@"; }
role() { timeout 40 ssi onnode $1 sh -c 'for p in $(cat /proc/1/task/*/children); do
	[ "$(tr "\0" " " </proc/$p/cmdline)" = "ssi $0 " ] && echo $p; done 2>/dev/null; true' $2 </dev/null; }
anew() { local now=$(role $1 $2); [ "$now" ] && [ "$now" != $3 ]; }
slay() { local old; until old=$(role $1 $2); [ "$old" ]; do :; done
	ssi onnode $1 setsid -f sh -c "exec 2>&-; sleep 0.2; kill -9 $old" </dev/null >/dev/null; sleep 0.3; soon anew $1 $2 $old; }
unused() { ! ssi dev --json --all 2 | grep -q used_by; }
`

// deviceScript is a script and a pattern for its whole output, joined into one line.
type deviceScript struct{ name, script, want string }

// deviceScripts apply both to devices presented as regular files, as in a lab, and to CUSE and nbd devices.
var deviceScripts = []deviceScript{
	{"tree", `realpath /cluster/node1/dev; head -c 2 $R/zero | od -An -tx1; stat -c %t:%T $R/null
there sh -c 'mkdir -p /dev/a/b; mknod -m 640 /dev/a/log c 1 11; chown 7:8 /dev/a/log; ln -s ../log /dev/a/b/near
ln -s /dev/a/log /dev/a/b/far; ln -s /etc/passwd /dev/a/b/out'
ls $R/a/b; stat -Lc '%a %u %g' $R/a/b/near $R/a/b/far; devices open $R/a/b/far o
there rm -r /dev/a; soon test ! -e $R/a/log; ls $R/shm /cluster/node9/dev 2>&1 | grep -c 'No such'
touch $R/new 2>&1 | grep -o 'not permitted'; ls -l $R/vd* $R/pts $R/ctty/pts >/dev/null && soon unused`,
		`/dev 00 00 1:3 far near 640 7 8 640 7 8 ok 2 not permitted`},
	{"terminal", `pair; stty -F $R/$T 4800 rows 33; there stty -F /dev/$T speed; stty -F $R/$T size
echo out >$R/$T; shows out; devices read $R/$T n; devices read $R/$T r 100000
stty -F $R/$T min 0 time 1; devices read $R/$T r; stty -F $R/$T min 1 time 0
hold devices edges $R/$T n; for word in one two; do echo $word >&5; line; done; printf . >&5; end
seq 15000 >$R/$T & head -15000 <&6 | cmp - <(seq 15000); wait $!
hold devices cat $R/$T r; kill $P; end 2>/dev/null; echo $?
hold devices hold $R/$T w; exec 5>&-; soon there test ! -e /dev/$T; ask 1; end; soon unused`,
		`4800 33 0 EAGAIN EINTR 0 waits one two reads 143 held`},
	{"ioctls", `pair; for command in 0x5412 0x5423 0x541d 0x12345678 0xc0105499 0x80045430; do devices ioctl $R/$T w $command; done
devices ioctl $R/$T w 0x5401 8; devices ioctl $R/$T w 0x5402 8; devices ioctl $R/$T w 0x540b 99
devices ioctl $R/$T w 0x5424; devices ioctl $R r 0x5401`,
		`(ENOTTY ){6}EFAULT EFAULT EINVAL 0 ENOTTY`},
	{"rights", `pair; there sh -c "chown 0:77 /dev/$T; chmod 640 /dev/$T; mknod -m 666 /dev/log1 c 1 11"
nobody devices open $R/$T r; groups=--groups=77; nobody devices open $R/$T r; nobody devices open $R/$T w
hold devices hold $R/$T r; devices ioctl $R/$T r 0x540c 0; nobody devices open $R/$T r
setpriv --bounding-set -sys_admin devices open $R/$T r; devices open $R/$T r; end; there rm /dev/log1`,
		`EACCES ok EACCES held 0 EBUSY EBUSY ok`},
	{"refused", `there sh -c 'mknod /dev/mem1 c 1 1; mknod /dev/gpu c 195 0'; for d in mem1 gpu fuse; do devices open $R/$d r; done
ssi dev 2 | grep gpu | tr -s ' '
mkfifo $W/7 $W/8; devices pair <$W/7 >$W/8 & exec 7>$W/7 8<$W/8; read own <&8
until devices open $R/gpu r 2>/dev/$own >/dev/null; read -t 1 l <&8; do :; done; echo $l; there rm /dev/mem1 /dev/gpu`,
		"(EOPNOTSUPP ){3}2 gpu mapped - - only by `onnode 2 PROGRAM`: it needs mmap or DMA " +
			`ssi: /cluster/node2/dev/gpu: it needs mmap or DMA; run the program there, with /dev/gpu: onnode 2 devices \.\.\.`},
	{"jobs", `pair; there stty -F /dev/$T sane -echo rows 31; before=$(there stty -F /dev/$T -g)
for name in "$R/$T wc" "$R/ctty/$T w"; do
	PS1= TERM=dumb setsid -w devices session $name bash --norc --noediting -i 5>&- 6<&- & S=$!
	raw() { there stty -F /dev/$T -a | grep -q -- -isig; }; soon raw
	echo 'echo $(stty size) rows' >&5; shows '31 0 rows'
	echo 'sh -c "echo runs; exec sleep 600"' >&5; shows runs; printf '\032' >&5; shows Stopped
	[ $slain ] || { slay 1 iod; slay 2 iod; slain=1; }
	echo 'p=$(jobs -p); kill -9 %1; while kill -0 $p 2>/dev/null; do sleep 0.05; done' >&5
	echo 'sh -c "echo again; exec sleep 600"' >&5; shows again; printf '\003' >&5
	echo 'exit $?' >&5; wait $S; echo $?; soon unused; [ $(there stty -F /dev/$T -g) = $before ] && echo restored
done
setsid -w devices session $R/ctty/$T w sh -c 'echo sleeps; exec sleep 600' 5>&- 6<&- & shows sleeps
exec 5>&-; wait $! 2>/dev/null; echo $?`, `130 restored 130 restored 129`},
	{"disk", `blockdev --getsize64 $R/vdb; head -c 1500000 /dev/urandom >$W/data
dd if=$W/data of=$R/vdb bs=1M seek=1000 oflag=seek_bytes conv=notrunc status=none
there dd if=/dev/vdb bs=1M skip=1000 count=1500000 iflag=skip_bytes,count_bytes status=none | cmp - $W/data
for word in old new; do there sh -c "echo $word >/dev/vdb"; head -c 3 <$R/vdb 2>/dev/null | cat; echo; done
hold devices hold $R/vdb r; ask 1; there sh -c 'echo now >/dev/vdb'; head -c 4 $R/vdb; end
hold ssi onnode 2 devices hold /dev/vdb x; devices open $R/vdb x; devices open $R/vdb r; end
hold devices hold $R/vdb x; there devices open /dev/vdb x; devices open $R/vdb x
ssi dev 2 | awk '$2 == "vdb" { print $3, $4, $5 }'; slay 2 iod; there devices open /dev/vdb x; end
soon there devices open /dev/vdb x; nobody devices open $R/vdb r
dd if=/dev/zero of=$R/vdb bs=1M seek=64 count=1 conv=notrunc 2>&1 | grep -o 'No space'; soon unused`,
		`67108864 old new held n now held EBUSY ok held EBUSY EBUSY disk 64M 1 EBUSY EACCES No space`},
	{"kills", `pair; hold devices edges $R/$T n
for who in '1 iod' '2 iod' '1 node' '2 node'; do slay $who; echo ${who/ /-} >&5; line; done; printf . >&5; end
hold devices cat $R/$T r; for who in '1 iod' '2 iod'; do slay $who; echo ${who/ /-} >&5; line; done; printf . >&5; end
soon unused`, `waits 1-iod 2-iod 1-node 2-node reads 1-iod 2-iod`},
	{"moves", `to() { ssi migrate $1 $P >/dev/null; }; at() { ssi onnode $1 readlink /proc/$P/fd/3 </dev/null; }
there sh -c 'echo abcdefgh >/dev/vdb'; hold devices hold $R/vdb r; ask 2; to 2; ask 2; at 2; to 1; ask 2; end
hold ssi onnode 2 devices hold /dev/vdb r; ask 2; to 1; ask 2; end; soon unused
hold devices hold $R/vdb x; to 2 2>&1 | grep -o 'exclusive use'; end
pair; hold devices cat $R/$T r; for n in 2 1; do to $n; echo on$n >&5; line; done; printf . >&5; end; echo $?
there mknod /dev/log2 c 1 11; hold devices hold $R/log2 o; to 2; end
there rm /dev/log2; soon unused`,
		`held ab cd /dev/.local/vdb ef held ab cd held exclusive use reads on2 on1 0 held migrate: .*cannot be reopened.*`},
	{"command", `ssi dev ls 2 --json | grep -c '"path": "/cluster/node2/dev/vdb"'; nobody ssi dev | awk '$2 == "vdb" { print $1 }'
ssi dev 9; ssi dev rm 2 2>&1 | head -1`, `1 2 .*node 9 is not up.* unknown command "rm".*`},
}

// deviceFiles returns the files that the scripts need in /srv.
func deviceFiles(t *testing.T, scripts ...deviceScript) map[string]string {
	path := filepath.Join(t.TempDir(), "devices")
	harness.Compile(t, path, "testdata/devices.c", "-w")
	program, err := os.ReadFile(path)
	testkit.Must(t, err)
	files := map[string]string{"srv/patiently": harness.WatchdogScript, "srv/devices": string(program)}
	for _, s := range scripts {
		files["srv/dev-"+s.name] = withDevices + s.script
	}
	return files
}

// check runs a script by a shell of node 1.
func (s deviceScript) check(t *testing.T, run func(command string) string) {
	t.Helper()
	var said []string
	for _, line := range regexp.MustCompile(`said: (.*)`).FindAllStringSubmatch(run("/srv/patiently /srv/dev-"+s.name), -1) {
		said = append(said, strings.TrimSpace(line[1]))
	}
	if !regexp.MustCompile("^" + s.want + "$").MatchString(strings.TrimSpace(strings.Join(said, " "))) {
		t.Errorf("%s says\n%s\nwant a match of %s", s.name, strings.Join(said, "\n"), s.want)
	}
}

// deviceLab starts a two-node lab that survives the loss of node 2, and installs the scripts. plug attaches the
// returned disk to node 2.
func deviceLab(t *testing.T, scripts []deviceScript, change ...func(*lab.Options)) (c *harness.Cluster, plug func(), disk string) {
	dir, err := os.MkdirTemp("/var/tmp", "ssi-devices")
	testkit.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for name, text := range deviceFiles(t, scripts...) {
		testkit.Must(t, os.WriteFile(filepath.Join(dir, filepath.Base(name)), []byte(text), 0o755))
	}
	image := filepath.Join(t.TempDir(), "disk")
	testkit.Must(t, os.WriteFile(image, nil, 0o600))
	testkit.Must(t, os.Truncate(image, 64<<20))
	out, err := exec.CommandContext(t.Context(), "losetup", "--find", "--show", image).CombinedOutput()
	if err != nil {
		t.Skipf("skipped: no loop device: %v: %s", err, out)
	}
	disk = strings.TrimSpace(string(out))
	t.Cleanup(func() { _ = exec.Command("losetup", "--detach", disk).Run() })
	var st unix.Stat_t
	testkit.Must(t, unix.Stat(disk, &st))
	c = harness.Start(t, 3, append(change, harness.WithProfile("lan"), func(o *lab.Options) { o.Share = append(o.Share, dir) })...)
	for _, n := range []id.Node{1, 2} {
		c.Must(n, "sh", "-c", "mkdir -p /srv; cp "+dir+"/* /srv")
	}
	plug = func() {
		c.Must(2, "mknod", "-m", "600", "/dev/vdb", "b", fmt.Sprint(unix.Major(st.Rdev)), fmt.Sprint(unix.Minor(st.Rdev)))
	}
	plug()
	return c, plug, disk
}

// TestDevices checks remote devices that are presented as regular files.
func TestDevices(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	scripts := slices.Concat(deviceScripts, contextScripts, []deviceScript{contextsOnward})
	c, plug, _ := deviceLab(t, scripts)
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			s.check(t, func(command string) string { return c.Script(1, command) })
		})
	}
	t.Run("death", func(t *testing.T) {
		// Each reader reads two bytes before node 2 dies and two after. The second is configured to wait, and the
		// third is killed.
		c.Must(2, "sh", "-c", "echo abcdef >/dev/vdb")
		for _, name := range []string{"fails", "waits", "killed"} {
			c.Script(1, `cd /tmp; n=`+name+`; mkfifo $n.in; setsid -f sh -c 'echo $$ >$0.pid
exec /srv/devices hold /cluster/node2/dev/vdb r <>$0.in >$0.out' $n >/dev/null 2>&1; echo 2 >$n.in`)
			hasSaid(c, name, "held ab")
			c.Must(1, "sh", "-c", `grep -q devices /etc/ssi/ssi.toml || printf '[devices]\nwait = "10m"\n' >>/etc/ssi/ssi.toml`)
		}
		// This process has migrated from node 2, and node 1 has a device of the same name.
		c.Script(1, `cd /tmp; mknod /dev/vdb c 1 5; mkfifo guest.in; echo 'echo 1 >/proc/$$/goto
until read n </proc/$$/where; [ $n = 1 ]; do :; done; echo here; read n </tmp/guest.in
test -e /dev/vdb; echo $?; ls /dev | grep -x "vdb\|null"' >guest.sh
setsid -f ssi onnode 2 bash -c "$(cat guest.sh)" </dev/null >guest.out 2>&1`)
		hasSaid(c, "guest", "here")
		testkit.Must(t, c.Crash(c.Context(), 2))
		c.WaitState(1, 2, api.Down)
		c.Must(1, "sh", "-c", "for f in /tmp/*.in; do echo 2 >$f; done")
		hasSaid(c, "fails", "held ab EIO")
		hasSaid(c, "guest", "here 1 null")
		c.Script(1, "test ! -e /cluster/node2/dev/ && test ! -e "+api.DevicesOf(2))
		c.Must(1, "sh", "-c", "p=$(cat /tmp/killed.pid); kill $p; while [ -e /proc/$p/fd/3 ]; do sleep 0.05; done")
		testkit.Must(t, c.StartNode(c.Context(), 2))
		c.WaitState(1, 2, api.Up)
		c.Script(2, "until [ -d /cluster/node1 ]; do sleep 0.01; done; test -c /cluster/node1/dev/null") // at once
		plug()
		hasSaid(c, "waits", "held ab cd")
	})
}

// TestDeviceInOutage checks that an open device outlasts a network outage.
func TestDeviceInOutage(t *testing.T) {
	testkit.Long(t, "an outage that is longer than the expiry of idle sessions")
	t.Parallel()
	c, _, _ := deviceLab(t, nil)
	c.Must(2, "sh", "-c", "echo abcdef >/dev/vdb")
	c.StartJob(1, "reader", "mkfifo /tmp/in; /srv/devices hold /cluster/node2/dev/vdb r <>/tmp/in >/tmp/reader.out")
	hasSaid(c, "reader", "held")
	c.Must(1, "sh", "-c", "echo 2 >/tmp/in")
	hasSaid(c, "reader", "held ab")
	for _, n := range harness.FirstNodes(3) {
		testkit.Must(t, c.Cut(c.Context(), n, n%3+1, false))
	}
	c.Must(1, "sh", "-c", "echo 2 >/tmp/in")
	testkit.Must(t, retry.Pause(t.Context(), 4*time.Minute))
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	hasSaid(c, "reader", "held ab cd")
}

// hasSaid waits until the named output file on node 1 has the given words as its lines.
func hasSaid(c *harness.Cluster, name, words string) {
	c.T.Helper()
	testkit.Eventually(c.T, name+" says "+words, func() bool {
		out, _ := c.Try(1, "cat", "/tmp/"+name+".out")
		return strings.Join(strings.Fields(out), " ") == words
	})
}
