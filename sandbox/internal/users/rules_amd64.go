package users

import "golang.org/x/sys/unix"

const auditArch = unix.AUDIT_ARCH_X86_64

// legacyRules returns the rules for the calls without a directory's descriptor.
func legacyRules() []rule {
	const (
		noFollow = unix.AT_SYMLINK_NOFOLLOW
		creat    = unix.O_CREAT | unix.O_WRONLY | unix.O_TRUNC
	)
	return []rule{
		{unix.SYS_STAT, ofStep, condition{}, func(c *call, a arguments) result { return c.stat(at(cwd, a[0], 0), a[1]) }},
		{unix.SYS_LSTAT, ofStep, condition{}, func(c *call, a arguments) result { return c.stat(at(cwd, a[0], noFollow), a[1]) }},
		{unix.SYS_OPEN, ofStep, anyBit(1, creates), func(c *call, a arguments) result { return c.create(at(cwd, a[0], 0), a[1], a[2]) }},
		{unix.SYS_CREAT, ofStep, condition{}, func(c *call, a arguments) result { return c.create(at(cwd, a[0], 0), creat, a[1]) }},
		{unix.SYS_MKDIR, ofStep, condition{}, func(c *call, a arguments) result { return c.mkdir(at(cwd, a[0], 0), a[1]) }},
		{unix.SYS_SYMLINK, ofStep, condition{}, func(c *call, a arguments) result { return c.symlink(a[0], at(cwd, a[1], 0)) }},
		{unix.SYS_MKNOD, makesDevice, anyBit(1, deviceBit), nil},
		{unix.SYS_MKNOD, ofStep, condition{}, func(c *call, a arguments) result { return c.mknod(at(cwd, a[0], 0), a[1]) }},
		{unix.SYS_CHOWN, changesOwner, condition{}, func(c *call, a arguments) result { return c.chown(at(cwd, a[0], 0), a[1], a[2]) }},
		{unix.SYS_LCHOWN, changesOwner, condition{}, func(c *call, a arguments) result { return c.chown(at(cwd, a[0], noFollow), a[1], a[2]) }},
		{unix.SYS_CHMOD, makesSetID, anyBit(1, setID), func(c *call, a arguments) result { return c.claim(at(cwd, a[0], 0)) }},
	}
}
