//go:build go1.28

package netpoll

// The private buffers of crypto/tls have not been reviewed for this Go version (see tlsbuffers.go).
// Each TLS connection keeps its own, which costs about 3 KB more while it is idle.

func (*tlsLayer) lend(*Loop) {}

func (*tlsLayer) takeBack(*Loop, bool) {}
