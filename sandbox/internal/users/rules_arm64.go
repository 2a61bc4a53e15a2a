package users

import "golang.org/x/sys/unix"

const auditArch = unix.AUDIT_ARCH_AARCH64

// legacyRules returns nothing: this CPU has only the calls with a directory's descriptor.
func legacyRules() []rule { return nil }
