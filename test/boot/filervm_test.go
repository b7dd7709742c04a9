package boot_test

import (
	"path/filepath"
	"testing"

	"ssi/internal/config"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// filerConfig is /etc/ssi/ssi.toml of a machine outside the cluster.
const filerConfig = `name = "filer"

[[interface]]
mac = "52:54:00:55:00:09"
address = ["10.55.0.9/24"]
`

// ganeshaConfig has NFS-Ganesha serve /srv, and see at once what changes there.
const ganeshaConfig = `NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }
MDCACHE { Dir_Chunk = 0; }
NFSv4 { Graceless = true; }
EXPORT { Export_Id = 1; Path = /srv; Pseudo = /srv; Access_Type = RO; Attr_Expiration_Time = 0; Squash = No_Root_Squash; SecType = sys; Protocols = 4; Transports = TCP; FSAL { Name = VFS; } }
`

// TestMachinesFiler: diskless machines use a root on an external NFS server. While that root is unusable, they stay
// reachable and report the cause on their consoles and in clustertab.
func TestMachinesFiler(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS + ":10.55.0.9:/srv/debian", Count: 3, Voters: 1})
	disk := vmtest.DebianDisk(t, m.Kernel, "nfs-ganesha,nfs-ganesha-vfs,rpcbind", func(dir string) error {
		if err := harness.CopyProgram(m.Binary, filepath.Join(dir, "sbin/ssi")); err != nil {
			return err
		}
		return vmtest.PrepareRoot(dir, map[string]string{"etc/ssi/ssi.toml": filerConfig, "etc/hostname": "filer\n",
			"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n", "etc/ganesha/ganesha.conf": ganeshaConfig})
	})
	m.InitCluster()
	m.WaitNetboot()
	second := m.NetbootNode(2)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	refuses := func(why string) {
		t.Helper()
		second.Say(why)
		m.WaitOutput(m.First, "ssi clustertab", why)
		m.ExpectLine(m.First, "ssi onnode 2 clusternode_num", "2")
	}
	refuses("does not answer")

	filer := m.StartInstalled("filer", 9, disk)
	m.Must(filer, "ln -sf /proc/self/mounts /etc/mtab; mkdir -p /run/rpcbind /run/ganesha && rpcbind -w && ganesha.nfsd -L /run/ganesha.log")
	refuses("the server has no such directory")
	for _, c := range []struct{ change, why string }{
		{"mkdir /srv/debian && cd /srv/debian", "it must contain a Linux distribution"},
		{`cp -al /etc /home /lib* /opt /root /sbin /usr /var . && mkdir proc sys dev run tmp srv && cp --remove-destination /bin/dash usr/bin/sh && ` +
			`printf '\25' | dd of=usr/bin/sh bs=1 seek=18 conv=notrunc && cp -a /bin .`, "programs are for EM_PPC64"}, // e_machine of elf(5)
		{"ln -sf dash usr/bin/sh", "read-only file system"},
		{"mkdir var/lib/ssi-nodes && echo 1234 other >var/lib/ssi-nodes/cluster && sed -i 's/= RO/= RW/' /etc/ganesha/ganesha.conf && " +
			"pkill -HUP ganesha.nfsd", "the root belongs to another cluster"},
		{"! fallocate -l 8G /big && ! cat /dev/zero >/rest && sync && ! cat /dev/zero >>/rest", "no space left on device"},
		{"pkill -STOP ganesha.nfsd && rm /big /rest var/lib/ssi-nodes/cluster", "does not answer yet"},
	} {
		m.Must(filer, c.change)
		refuses(c.why)
	}
	m.Must(filer, "sleep 40; pkill -CONT ganesha.nfsd") // a minute in all
	m.WaitOutput(m.First, "ssi onnode 2 findmnt -no SOURCE /", "10.55.0.9:/srv/debian")
	m.Must(m.First, "ssi onnode 2 sh -c 'echo hello >/srv/file'")
	m.ExpectLine(filer, "cat /srv/debian/srv/file", "hello")
	m.ExpectLine(filer, "cut -d ' ' -f 2 /srv/debian/var/lib/ssi-nodes/cluster", "vm")
}
