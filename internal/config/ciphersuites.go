package config

import (
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
)

// ParseCipherSuites returns the IDs of the TLS 1.2 cipher suites with the given IANA names, or nil
// for an empty list. It accepts the suites that crypto/tls disables by default, because old devices
// may support no others. It rejects suites that use the broken ciphers RC4 and 3DES.
func ParseCipherSuites(names []string) (ids []uint16, err error) {
	known := slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites())
	for _, name := range names {
		i := slices.IndexFunc(known, func(s *tls.CipherSuite) bool { return s.Name == name })
		switch {
		case i < 0:
			return nil, fmt.Errorf("%q is not a supported cipher suite; use an IANA name from docs/security/tls.md, such as TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", name)
		case !slices.Contains(known[i].SupportedVersions, tls.VersionTLS12):
			return nil, fmt.Errorf("%s is a TLS 1.3 cipher suite, and these are always enabled; list only TLS 1.2 suites", name)
		case strings.Contains(name, "_RC4_"), strings.Contains(name, "_3DES_"):
			return nil, fmt.Errorf("%s uses a broken cipher; use a suite with AES or ChaCha20", name)
		}
		ids = append(ids, known[i].ID)
	}
	return ids, nil
}
