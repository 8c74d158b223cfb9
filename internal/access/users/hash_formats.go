package users

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"math/bits"
	"regexp"
	"strconv"
	"strings"
)

// This file converts the password hashes of other programs to the formats of PasswordHash.

// ConvertFrameworkHash converts a hash of Django, Werkzeug, passlib or Spring Security. It returns
// any other text unchanged. The caller must check the result.
func ConvertFrameworkHash(text string) PasswordHash {
	fields := strings.Split(text, "$")
	method := strings.Split(fields[0], ":")
	switch name := method[0]; {
	case name == "{bcrypt}", name == "argon2":
		return PasswordHash(text[len(name):])
	case strings.HasPrefix(text, "bcrypt$$"): // Django
		return PasswordHash(text[len("bcrypt$"):])
	case strings.HasPrefix(text, "$pbkdf2$"): // passlib
		return PasswordHash("$pbkdf2-sha1" + text[len("$pbkdf2"):])
	case strings.HasPrefix(name, "pbkdf2_") && len(fields) == 4: // Django
		return JoinHash("PBKDF2$"+name[len("pbkdf2_"):]+"$"+fields[1], fields[2], fields[3])
	case name == "scrypt" && len(fields) == 6: // Django
		return JoinHash(scryptPrefix(fields[1], fields[3], fields[4]), fields[2], fields[5])
	case name == "pbkdf2" && len(method) == 3 && len(fields) == 3: // Werkzeug
		return JoinHash("PBKDF2$"+method[1]+"$"+method[2], fields[1], hexToBase64(fields[2]))
	case name == "scrypt" && len(method) == 4 && len(fields) == 3: // Werkzeug
		return JoinHash(scryptPrefix(method[1], method[2], method[3]), fields[1], hexToBase64(fields[2]))
	}
	return PasswordHash(text)
}

// JoinHash builds a hash from a salt that is used as text, and a sum in base64.
func JoinHash(prefix, salt, sum string) PasswordHash {
	return PasswordHash(prefix + "$" + base64.StdEncoding.EncodeToString([]byte(salt)) + "$" + sum)
}

// IsHexHash reports whether text is a bare hexadecimal sum, which does not name its algorithm.
func IsHexHash(text string) bool { return hexToBase64(text) != "" }

// hexToBase64 returns "" unless text is hexadecimal.
func hexToBase64(text string) string {
	sum, err := hex.DecodeString(text)
	if err != nil {
		return ""
	}
	return base64.StdEncoding.EncodeToString(sum)
}

// scryptPrefix returns a prefix that PasswordHash.Check rejects unless cost is a power of two.
func scryptPrefix(cost, blockSize, lanes string) string {
	n, err := strconv.ParseUint(cost, 10, 64)
	if err != nil || bits.OnesCount64(n) != 1 {
		n = 1
	}
	return fmt.Sprintf("$scrypt$ln=%d,r=%s,p=%s", bits.TrailingZeros64(n), blockSize, lanes)
}

var hexHashFormat = regexp.MustCompile(`^(sha(256|512):(prefix|suffix|disable)|pbkdf2-sha(1|224|256|384|512):\d+)$`)

// ConvertHexHash converts a hexadecimal hash with a separate salt, as EMQX stores it. format must
// match hexHashFormat. The caller must check the result.
func ConvertHexHash(format, salt, sum string) PasswordHash {
	algorithm, parameter, _ := strings.Cut(format, ":")
	digest, isPBKDF2 := strings.CutPrefix(algorithm, "pbkdf2-")
	if isPBKDF2 {
		return JoinHash("PBKDF2$"+digest+"$"+parameter, salt, hexToBase64(sum))
	}
	if parameter == "disable" {
		parameter, salt = "suffix", ""
	}
	return JoinHash("$salted$"+digest+"$"+parameter, salt, hexToBase64(sum))
}
