package launch

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
)

const pageSize = 0x10000 // the largest that a kernel for arm64 may have

// image returns the launcher as a static ELF program of two segments: the code,
// and the table with its data.
func (l *Launcher) image() ([]byte, error) {
	table, err := l.table()
	if err != nil {
		return nil, err
	}
	code := code()
	headers := uint64(binary.Size(elf.Header64{}) + 2*binary.Size(elf.Prog64{}))
	head := elf.Header64{
		Type: uint16(elf.ET_EXEC), Machine: uint16(machine), Version: uint32(elf.EV_CURRENT),
		Entry: codeAddr + headers, Phoff: uint64(binary.Size(elf.Header64{})),
		Ehsize: uint16(binary.Size(elf.Header64{})), Phentsize: uint16(binary.Size(elf.Prog64{})), Phnum: 2,
	}
	copy(head.Ident[:], elf.ELFMAG)
	head.Ident[elf.EI_CLASS] = byte(elf.ELFCLASS64)
	head.Ident[elf.EI_DATA] = byte(elf.ELFDATA2LSB)
	head.Ident[elf.EI_VERSION] = byte(elf.EV_CURRENT)
	text := elf.Prog64{
		Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_R | elf.PF_X), Vaddr: codeAddr,
		Filesz: headers + uint64(len(code)), Memsz: headers + uint64(len(code)), Align: pageSize,
	}
	rows := elf.Prog64{
		Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_R | elf.PF_W), Off: pageSize, Vaddr: tableAddr,
		Filesz: uint64(len(table)), Memsz: uint64(len(table)), Align: pageSize,
	}
	var b bytes.Buffer
	for _, part := range []any{head, text, rows, code} {
		if err := binary.Write(&b, binary.LittleEndian, part); err != nil {
			return nil, err
		}
	}
	b.Write(make([]byte, pageSize-b.Len()))
	b.Write(table)
	return b.Bytes(), nil
}
