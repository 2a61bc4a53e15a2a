//go:build windows

package background

import (
	"unsafe"

	"golang.org/x/sys/windows"
)

// jobLimits returns the JOB_OBJECT_LIMIT flags of this process's job object, or 0 outside of one. OpenSSH,
// terminals and CI runners use jobs to end all processes of a session.
func jobLimits() uint32 {
	var info windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	err := windows.QueryInformationJobObject(0, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&info)), uint32(unsafe.Sizeof(info)), nil)
	if err != nil {
		return 0
	}
	return info.BasicLimitInformation.LimitFlags
}
