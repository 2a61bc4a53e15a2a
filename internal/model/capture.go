package model

// CommentSealed is in the comment of a captured packet that is shown decrypted.
const CommentSealed = "sealed on the wire"
