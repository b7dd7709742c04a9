package image

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// A POSIX message queue stays where it is. Path is the name of what stands for it on the node that the process leaves,
// which keeps it open while the process is nowhere. Data is the registration of mq_notify(3), if any.

const kindQueue = "message queue"

func isQueue(f *openFile) bool {
	const mqueueMagic = 0x19800202 // ipc/mqueue.c
	var fs unix.Statfs_t
	return strings.HasPrefix(f.link, call.QueueFiles) ||
		f.stat.Mode&unix.S_IFMT == unix.S_IFREG && f.stat.Size == queueSize && unix.Fstatfs(f.own, &fs) == nil &&
			fs.Type == mqueueMagic
}

// queueSize is what stat(2) says of each queue. It spares other files statfs(2), which may ask their server.
const queueSize = 80

func describeQueue(s *Snapshot, f *openFile) error {
	if s.keeper == nil {
		return errors.New("a message queue cannot be saved")
	}
	for fd := range f.Descriptors {
		if !strings.HasPrefix(f.link, call.QueueFiles) && (f.Passed || fd < call.FirstQueue || fd >= call.EndFile) {
			return fmt.Errorf("a local message queue can migrate only as a descriptor from %d to %d",
				call.FirstQueue, call.EndFile-1)
		}
	}
	var left api.LeftQueue
	err := askQueues(context.Background(), api.MethodLeaveQueue, api.LeavingQueue{PID: int32(s.p.PID),
		User: uint32(s.Credentials.Users[0]), Holder: int32(os.Getpid()), FD: int32(f.own), Access: uint32(f.mode())},
		&left)
	if other := int(left.Registered); other != s.p.PID && s.set.Has(other) {
		return fmt.Errorf("process %d is registered for notification by this message queue; migrate it separately",
			other)
	}
	f.Path, f.Data, f.Locks = []byte(left.Name), left.Registration, nil
	return err
}

// checkQueues fails unless the process can have its queues here.
func (r *Restorer) checkQueues() error {
	for _, f := range r.Files {
		if f.Kind == kindQueue {
			if _, err := r.enterQueue(f, api.QueueChecked); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *Restorer) enterQueue(f *File, step api.QueueStep) (entered api.EnteredQueue, err error) {
	p := api.EnteringQueue{Name: string(f.Path), Step: step}
	if !f.Passed {
		p.Descriptors = slices.Collect(maps.Keys(f.Descriptors))
	}
	err = askQueues(r.ctx, api.MethodEnterQueue, p, &entered)
	return entered, err
}

func reopenQueue(r *Restorer, f *File) (int, error) {
	if fd, held := r.queues[f]; held {
		return fd, nil
	}
	is, err := r.enterQueue(f, api.QueueWanted)
	if err != nil {
		return -1, err
	}
	if is.Path == "" {
		fd, err := r.keep(unix.Open(call.QueueFiles+is.Name, unix.O_RDWR|unix.O_CLOEXEC, 0))
		return fd, cmp.Or(err, unix.Flock(fd, unix.LOCK_SH))
	}
	fd, err := r.keep(unix.Open(is.Path, int(is.Access)|unix.O_CLOEXEC, 0))
	if inode, _ := sys.Inode(fd); err != nil || inode != is.Inode {
		return -1, cmp.Or(err, error(unix.ESTALE))
	}
	_, _ = r.enterQueue(f, api.QueueOpened) // else it is closed in a minute
	return fd, nil
}

// Notifications returns the process's mq_notify(3) registrations.
func (p *Process) Notifications() (registrations [][]byte) {
	for _, f := range p.Files {
		if f.Kind == kindQueue && len(f.Data) > 0 {
			registrations = append(registrations, f.Data)
		}
	}
	return registrations
}

// ResumeNotifications restores the Notifications of a process that is certain to run on this node.
func ResumeNotifications(p *inject.Process, registrations [][]byte) (err error) {
	for _, r := range registrations {
		err = errors.Join(err, resumeNotification(p, r))
	}
	return err
}

func resumeNotification(p *inject.Process, registration []byte) error {
	const attrSize, offMessages = 64, 24 // of struct mq_attr
	var own api.OwnRegistration
	resuming := api.ResumingQueue{Registration: registration}
	if err := askQueues(context.Background(), api.MethodResumeQueue, resuming, &own); err != nil || own.Event == nil {
		return err
	}
	var b inject.Batch
	attributes := make([]byte, attrSize)
	registered := b.Try(unix.SYS_MQ_NOTIFY, own.FD, own.Event)
	b.Try(unix.SYS_MQ_GETSETATTR, own.FD, 0, attributes)
	if err := p.Main().Run(&b); err != nil ||
		registered.Err() == nil && (!own.Empty || binary.NativeEndian.Uint64(attributes[offMessages:]) == 0) {
		return err
	}
	// While nobody was registered, another process has done so, or a message has come.
	_, err := p.Main().Call("mq_notify", unix.SYS_MQ_NOTIFY, own.FD, 0)
	resuming.Missed = true
	return cmp.Or(err, askQueues(context.Background(), api.MethodResumeQueue, resuming, nil))
}

func askQueues(ctx context.Context, method string, params, reply any) error {
	ask := askIOD
	if method == api.MethodResumeQueue { // a repetition could notify the process twice
		ask = askIODOnce
	}
	if err := ask(ctx, method, params, reply); !errors.Is(err, errNoRole) {
		return err
	}
	return errors.New("clusterwide message queues are not available on this node")
}
