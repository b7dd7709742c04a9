package reserve

// Ioctl is the command for the kernel.
func (c Command) Ioctl() (request uintptr, arg []byte) { return c.ioctl() }
