package tokentext

import (
	"encoding/base32"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"strings"
)

const invitationVersion = "1-"

// Base32 has only characters that a double click selects, and that DNS names may have.
var Base32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// ErrDamaged reports an invitation whose checksum or content is wrong.
var ErrDamaged = errors.New("the invitation is incomplete or mistyped: copy it again")

// EncodeInvitation returns the text of an invitation: the prefix, the version, the payload and a checksum.
func EncodeInvitation(payload []byte) string {
	b := binary.BigEndian.AppendUint32(slices.Clip(payload), crc32.ChecksumIEEE(payload))
	return InvitationPrefix + invitationVersion + Base32.EncodeToString(b)
}

// DecodeInvitation returns the payload of an invitation that [Find] has returned.
func DecodeInvitation(token string) (payload []byte, err error) {
	text, ok := strings.CutPrefix(token, InvitationPrefix+invitationVersion)
	if !ok {
		return nil, errors.New("the invitation is mistyped, or was made by a newer version of ovnd: copy it again, or upgrade")
	}
	b, err := Base32.DecodeString(text)
	if err != nil || len(b) <= crc32.Size {
		return nil, ErrDamaged
	}
	payload, sum := b[:len(b)-crc32.Size], b[len(b)-crc32.Size:]
	if crc32.ChecksumIEEE(payload) != binary.BigEndian.Uint32(sum) {
		return nil, ErrDamaged
	}
	return payload, nil
}
