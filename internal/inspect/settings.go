package inspect

import (
	"fmt"
	"slices"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// SocketSettings finds the sockets of a process that have a setting which getsockopt(2) cannot return, or which
// contains a key. It returns the name of one such setting for each of their descriptors.
func (in *Inspector) SocketSettings(pid int) (map[int]string, error) {
	found := map[int]string{}
	err := each(in.settings, sys.Tasks{TID: pid}, func(fd, index, _ uint64) bool {
		found[int(fd)] = socketSettings()[index].name
		return true
	})
	return found, err
}

// A setting is in effect if a member of a kernel structure is not zero.
type setting struct {
	name string
	// family and protocol select the sockets that have the structure; 0 is for all. A protocol applies to stream
	// sockets of IPv4 and IPv6.
	family, protocol int32
	// path leads from struct sock to the member. Every step but the last ends at a pointer.
	path [][]field
	skip int16 // bytes at the start of the member
	size int32 // at most 8
}

// field is a member of a structure. The fields of one step are nested in each other.
type field struct{ structure, member string }

func socketSettings() []setting {
	const policy, packetInfo, fastOpen = "an IPsec policy", "IPV6_PKTINFO", "TCP_FASTOPEN_KEY"
	of := func(structure, member string) [][]field { return [][]field{{{structure, member}}} }
	ipv6 := func(member string) [][]field { return append(of("inet_sock", "pinet6"), of("ipv6_pinfo", member)...) }
	key := [][]field{{{"inet_connection_sock", "icsk_accept_queue"}, {"request_sock_queue", "fastopenq"},
		{"fastopen_queue", "ctx"}}}
	return []setting{
		{name: "a program that selects among the sockets of its port (SO_ATTACH_REUSEPORT_CBPF or _EBPF)", size: 8,
			path: append(of("sock", "sk_reuseport_cb"), of("sock_reuseport", "prog")...)},
		{name: "SO_BUSY_POLL_BUDGET", path: of("sock", "sk_busy_poll_budget"), size: 2},
		{name: policy, path: of("sock", "sk_policy"), size: 8},
		{name: policy, path: of("sock", "sk_policy"), skip: 8, size: 8},
		{name: "SO_INQ", family: unix.AF_UNIX, path: of("unix_sock", "recvmsg_inq"), size: 1},
		{name: "SO_RIGHTS_NOTRUNC", family: unix.AF_UNIX, path: of("unix_sock", "scm_rights_notrunc"), size: 1},
		{name: "IPV6_MTU", family: unix.AF_INET6, path: ipv6("frag_size"), size: 4},
		{name: packetInfo, family: unix.AF_INET6, path: ipv6("sticky_pktinfo"), size: 8},
		{name: packetInfo, family: unix.AF_INET6, path: ipv6("sticky_pktinfo"), skip: 8, size: 8},
		{name: packetInfo, family: unix.AF_INET6, path: ipv6("sticky_pktinfo"), skip: 16, size: 4},
		{name: fastOpen, protocol: unix.IPPROTO_TCP, path: key, size: 8},
		{name: fastOpen, protocol: unix.IPPROTO_MPTCP, path: append(of("mptcp_sock", "first"), key...), size: 8},
	}
}

// The program of settings keeps these on its stack.
const settingWord, settingFamily, settingProtocol = -32, -40, -48

// settings returns the equivalent of
//
//	if (file && S_ISSOCK(file->f_inode->i_mode) && (sk = file->private_data->sk))
//		for (i = 0; i < len(socketSettings); i++)
//			if (socketSettings[i] is in effect on sk)
//				return write(fd, i, 0);
func (a *assembler) settings() asm.Instructions {
	const of = "bpf_iter__task_file"
	common := a.offset("sock", "__sk_common")
	program := slices.Concat(asm.Instructions{
		a.member(object, arguments, of, "file", asm.DWord), asm.JEq.Imm(object, 0, "skip"),
		a.member(asm.R0, object, "file", "f_inode", asm.DWord), a.member(asm.R0, asm.R0, "inode", "i_mode", asm.Half),
		asm.And.Imm(asm.R0, unix.S_IFMT), asm.JNE.Imm(asm.R0, unix.S_IFSOCK, "skip"),
	}, readMember(object, a.offset("file", "private_data"), 8), asm.Instructions{
		asm.JEq.Imm(asm.R0, 0, "skip"), // it is opened with O_PATH
	}, readMember(asm.R0, a.offset("socket", "sk"), 8), asm.Instructions{
		asm.JEq.Imm(asm.R0, 0, "skip"), asm.Mov.Reg(object, asm.R0),
		asm.Mov.Imm(asm.R0, 0), asm.StoreMem(asm.RFP, settingProtocol, asm.R0, asm.DWord),
	}, readMember(object, common+a.offset("sock_common", "skc_family"), 2), asm.Instructions{
		asm.StoreMem(asm.RFP, settingFamily, asm.R0, asm.DWord),
		asm.JEq.Imm(asm.R0, unix.AF_INET, "IP"), asm.JNE.Imm(asm.R0, unix.AF_INET6, "classified"),
		asm.Mov.Reg(asm.R0, object).WithSymbol("IP"),
	}, readMember(asm.R0, a.offset("sock", "sk_type"), 2), asm.Instructions{
		asm.JNE.Imm(asm.R0, unix.SOCK_STREAM, "classified"),
	}, readMember(object, a.offset("sock", "sk_protocol"), 2), asm.Instructions{
		asm.StoreMem(asm.RFP, settingProtocol, asm.R0, asm.DWord),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("classified"),
	})
	for i, s := range socketSettings() {
		program = append(program, a.testSetting(int32(i), s)...)
	}
	return append(program, asm.Ja.Label("skip"),
		put(8, asm.R0, asm.DWord).WithSymbol("found"),
		a.member(asm.R0, arguments, of, "fd", asm.Word), put(0, asm.R0, asm.DWord),
		asm.Mov.Imm(asm.R0, 0), put(16, asm.R0, asm.DWord))
}

// testSetting jumps to "found", with the index in R0, if the setting is in effect on the socket in the register
// object. It is empty if this kernel does not have the setting.
func (a *assembler) testSetting(index int32, s setting) (test asm.Instructions) {
	unset := fmt.Sprint("not setting ", index)
	require := func(slot int16, value int32) {
		if value != 0 {
			test = append(test, asm.LoadMem(asm.R0, asm.RFP, slot, asm.DWord), asm.JNE.Imm(asm.R0, value, unset))
		}
	}
	require(settingFamily, s.family)
	require(settingProtocol, s.protocol)
	test = append(test, asm.Mov.Reg(asm.R0, object))
	for i, step := range s.path {
		offset, size := int16(0), int32(8)
		if i == len(s.path)-1 {
			offset, size = s.skip, s.size
		}
		for _, f := range step {
			within, err := Offset(a.types, f.structure, f.member)
			if err != nil {
				return nil
			}
			offset += within
		}
		test = append(append(test, readMember(asm.R0, offset, size)...), asm.JEq.Imm(asm.R0, 0, unset))
	}
	return append(test, asm.Mov.Imm(asm.R0, index), asm.Ja.Label("found"), asm.Mov.Imm(asm.R0, 0).WithSymbol(unset))
}

// readMember sets R0 to up to 8 bytes at an offset from an address, or to 0 if they cannot be read.
func readMember(from asm.Register, offset int16, size int32) asm.Instructions {
	return asm.Instructions{
		asm.Mov.Reg(asm.R3, from), asm.Add.Imm(asm.R3, int32(offset)),
		asm.Mov.Imm(asm.R0, 0), asm.StoreMem(asm.RFP, settingWord, asm.R0, asm.DWord),
		asm.Mov.Reg(asm.R1, asm.RFP), asm.Add.Imm(asm.R1, settingWord), asm.Mov.Imm(asm.R2, size),
		asm.FnProbeReadKernel.Call(), asm.LoadMem(asm.R0, asm.RFP, settingWord, asm.DWord),
	}
}
