//go:build windows

package proctree

import (
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

// List returns the processes that this one can see.
func List() (all []Process, err error) {
	snapshot, err := windows.CreateToolhelp32Snapshot(windows.TH32CS_SNAPPROCESS, 0)
	if err != nil {
		return nil, os.NewSyscallError("CreateToolhelp32Snapshot", err)
	}
	defer func() { _ = windows.CloseHandle(snapshot) }()
	entry := windows.ProcessEntry32{Size: uint32(unsafe.Sizeof(windows.ProcessEntry32{}))}
	for end := windows.Process32First(snapshot, &entry); end == nil; end = windows.Process32Next(snapshot, &entry) {
		if started, ok := startOf(entry.ProcessID); ok {
			all = append(all, Process{PID: int(entry.ProcessID), Parent: int(entry.ParentProcessID), Started: started})
		}
	}
	return all, nil
}

func startOf(pid uint32) (started uint64, ok bool) {
	process, err := windows.OpenProcess(windows.PROCESS_QUERY_LIMITED_INFORMATION, false, pid)
	if err != nil {
		return 0, false
	}
	defer func() { _ = windows.CloseHandle(process) }()
	var created, unused windows.Filetime
	err = windows.GetProcessTimes(process, &created, &unused, &unused, &unused)
	return uint64(created.Nanoseconds()), err == nil
}
