package access

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/crypto/argon2"
)

// PasswordHash is what is stored of a password, in one of the forms that Mosquitto's password files
// have:
//
//	$6$SALT$SUM                            SHA-512, once: a microsecond
//	$7$ROUNDS$SALT$SUM                     PBKDF2 with HMAC-SHA-512
//	$argon2id$v=19$m=KIB,t=PASSES,p=N$SALT$SUM
//
// or in one that Mosquitto does not read:
//
//	$scram-sha-256$ROUNDS$SALT$SERVERKEY$STOREDKEY
type PasswordHash string

// The costs of a new hash. Those of Argon2id are what OWASP asks for at least, and what Mosquitto
// 2.1 uses.
const (
	argonMemory = 46 << 10 // KiB
	argonPasses = 1
	argonLanes  = 1
	saltSize    = 16
)

// What a stored hash may cost: a file with more would let each login stand for seconds.
const (
	maxArgonMemory = 1 << 20 // KiB
	maxArgonPasses = 100
	maxRounds      = 10_000_000
)

// HashPassword hashes a password that a person chose: it takes tens of milliseconds and 46 MiB, for
// whoever steals the file as well.
func HashPassword(password []byte) PasswordHash {
	salt := newSalt(saltSize)
	sum := argon2.IDKey(password, salt, argonPasses, argonMemory, argonLanes, 32)
	raw := base64.RawStdEncoding.EncodeToString
	return PasswordHash(fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=%d$%s$%s", argon2.Version, argonMemory, argonPasses, argonLanes, raw(salt), raw(sum)))
}

// HashSecret hashes a password that nobody can guess because a machine drew it, with 100 random
// bits or more. There is nothing to gain by making it slow, and much to lose: thousands of devices
// may log in at once.
func HashSecret(password []byte) PasswordHash {
	salt := newSalt(12) // the one size that all versions of Mosquitto take
	std := base64.StdEncoding.EncodeToString
	return PasswordHash("$6$" + std(salt) + "$" + std(sumOnce(password, salt)))
}

func newSalt(size int) []byte {
	salt := make([]byte, size)
	rand.Read(salt)
	return salt
}

func sumOnce(password, salt []byte) []byte {
	h := sha512.New()
	h.Write(password)
	h.Write(salt)
	return h.Sum(nil)
}

var (
	errNotHashed = errors.New("the password is not hashed: $6$, $7$, $argon2id$ or $scram-sha-256$ begins one that is")
	errDamaged   = errors.New("the hash is cut or damaged")
)

// parsedHash is a hash taken apart.
type parsedHash struct {
	salt, sum []byte
	serverKey []byte // of SCRAM, whose sum is the stored key; nil for others
	rounds    int    // of PBKDF2, also in SCRAM
	memory    uint32 // of Argon2id, in KiB
	passes    uint32
	lanes     uint8
}

// parse takes a hash apart, and refuses one that could not be verified.
func (h PasswordHash) parse() (p parsedHash, err error) {
	kind, rest, _ := strings.Cut(strings.TrimPrefix(string(h), "$"), "$")
	fields := strings.Split(rest, "$")
	code := base64.StdEncoding
	switch {
	case h == "" || h[0] != '$':
		return p, errNotHashed
	case kind == "6" && len(fields) == 2:
	case kind == "7" && len(fields) == 3, kind == "scram-sha-256" && len(fields) == 4:
		if p.rounds, err = strconv.Atoi(fields[0]); err != nil || p.rounds < 1 || p.rounds > maxRounds {
			return p, fmt.Errorf("%q rounds of PBKDF2: 1 to %d are accepted", fields[0], maxRounds)
		}
	case kind == "argon2id" && len(fields) == 4:
		code = base64.RawStdEncoding
		if err = p.costs(fields[0], fields[1]); err != nil {
			return p, err
		}
	case kind == "6" || kind == "7" || kind == "argon2id" || kind == "scram-sha-256":
		return p, fmt.Errorf("a hash that begins with $%s$ has other parts", kind)
	default:
		return p, errNotHashed
	}
	size := sha512.Size
	if kind == "scram-sha-256" {
		size = sha256.Size
		if p.serverKey, err = code.DecodeString(fields[2]); err != nil || len(p.serverKey) != size {
			return p, errDamaged
		}
		fields = []string{fields[1], fields[3]}
	}
	if p.salt, err = code.DecodeString(fields[len(fields)-2]); err == nil {
		p.sum, err = code.DecodeString(fields[len(fields)-1])
	}
	if err != nil || len(p.salt) == 0 || len(p.sum) < 16 || kind != "argon2id" && len(p.sum) != size {
		return p, errDamaged
	}
	return p, nil
}

// costs reads those of Argon2id.
func (p *parsedHash) costs(version, text string) error {
	var m, t, n uint32
	if _, err := fmt.Sscanf(text, "m=%d,t=%d,p=%d", &m, &t, &n); err != nil || version != "v=19" {
		return fmt.Errorf("%s$%s: v=19$m=KIB,t=PASSES,p=LANES is wanted", version, text)
	}
	if m < 8*n || m > maxArgonMemory || t < 1 || t > maxArgonPasses || n < 1 || n > 64 {
		return fmt.Errorf("costs of Argon2id %s: accepted are m up to %d, t up to %d, p up to 64", text, maxArgonMemory, maxArgonPasses)
	}
	p.memory, p.passes, p.lanes = m, t, uint8(n)
	return nil
}

// Check says what is wrong with a hash, or nothing.
func (h PasswordHash) Check() error {
	_, err := h.parse()
	return err
}

// cut takes out the salt, which stands before the sum, or the two of SCRAM.
func (h PasswordHash) cut() (before, salt, after string) {
	fields := strings.Split(string(h), "$")
	at := len(fields) - 2
	if strings.HasPrefix(string(h), "$scram-") {
		at--
	}
	return strings.Join(fields[:at], "$") + "$", fields[at], "$" + strings.Join(fields[at+1:], "$")
}

// cost is the part of a hash that says how much work Verify takes.
func (h PasswordHash) cost() string {
	before, _, _ := h.cut()
	return before
}

// salted gives a hash with another salt, of the same size as far as there is so much of it.
func (h PasswordHash) salted(salt []byte) PasswordHash {
	before, old, after := h.cut()
	text := base64.RawStdEncoding.EncodeToString(salt[:len(salt)/3*3]) // has no end that differs
	return PasswordHash(before + text[:min(len(text), len(old)+3)/4*4] + after)
}

// quick tells whether Verify takes microseconds.
func (h PasswordHash) quick() bool { return strings.HasPrefix(string(h), "$6$") }

// Verify tells whether a password is the one that was hashed. Unless the hash is of the first form
// it takes milliseconds of a core, with Argon2id also as much memory as the hash says.
func (h PasswordHash) Verify(password []byte) bool {
	p, err := h.parse()
	if err != nil {
		return false
	}
	var sum []byte
	switch {
	case p.memory > 0:
		sum = argon2.IDKey(password, p.salt, p.passes, p.memory, p.lanes, uint32(len(p.sum)))
	case p.serverKey != nil:
		c, err := scramKeys(password, p.salt, p.rounds)
		if err != nil {
			return false
		}
		sum = c.StoredKey
	case p.rounds > 0:
		if sum, err = pbkdf2.Key(sha512.New, string(password), p.salt, p.rounds, len(p.sum)); err != nil {
			return false
		}
	default:
		sum = sumOnce(password, p.salt)
	}
	return subtle.ConstantTimeCompare(sum, p.sum) == 1
}
