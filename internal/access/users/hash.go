package users

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base32"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"strconv"
	"strings"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/crypto/scrypt"
)

// PasswordHash is a stored password hash, in one of the formats of Mosquitto's password files:
//
//	$6$SALT$SUM                            SHA-512, one round (about 1 microsecond)
//	$7$ROUNDS$SALT$SUM                     PBKDF2 with HMAC-SHA-512
//	$argon2id$v=19$m=KIB,t=PASSES,p=N$SALT$SUM
//
// or in one of these formats, which Mosquitto does not support:
//
//	$scram-sha-256$ROUNDS$SALT$SERVERKEY$STOREDKEY
//	$2a$COST$SALTSUM                       bcrypt; also $2b$ and $2y$
//	PBKDF2$DIGEST$ROUNDS$SALT$SUM          as mosquitto-go-auth writes it
//	$pbkdf2-DIGEST$i=ROUNDS$SALT$SUM       PHC string format, and passlib's variant
//	$scrypt$ln=LOG2COST,r=BLOCKSIZE,p=N$SALT$SUM
//	$salted$DIGEST$POSITION$SALT$SUM       one round, with the salt as a prefix or a suffix
type PasswordHash string

// Parameters for new hashes. The Argon2id costs are the minimum that OWASP recommends, and match
// Mosquitto 2.1.
const (
	argonMemory = 46 << 10 // KiB
	argonPasses = 1
	argonLanes  = 1
	saltSize    = 16
)

// Upper limits on the cost of a stored hash. With higher costs, each login would take seconds.
const (
	maxArgonMemory = 1 << 20 // KiB
	maxArgonPasses = 100
	maxScryptWork  = 1 << 23 // the product of its parameters; at most 1 GiB of memory
	maxBcryptCost  = 16
	maxRounds      = 10_000_000
)

// HashPassword hashes a human-chosen password with Argon2id. Each hash takes tens of milliseconds
// and 46 MiB of memory, which also slows down an attacker who steals the file.
func HashPassword(password []byte) PasswordHash {
	salt := newSalt(saltSize)
	sum := argon2.IDKey(password, salt, argonPasses, argonMemory, argonLanes, 32)
	raw := base64.RawStdEncoding.EncodeToString
	return PasswordHash(fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=%d$%s$%s", argon2.Version, argonMemory, argonPasses, argonLanes, raw(salt), raw(sum)))
}

// HashSecret hashes a randomly generated password of at least 100 bits with one round of SHA-512.
// Such a password cannot be guessed, so a slow hash would add no security. It would only cause
// delays when thousands of devices log in at once.
func HashSecret(password []byte) PasswordHash {
	salt := newSalt(12) // the only salt size that all Mosquitto versions accept
	std := base64.StdEncoding.EncodeToString
	return PasswordHash("$6$" + std(salt) + "$" + std(sumOnce(sha512.New(), password, salt)))
}

// GeneratePassword returns a password with 120 random bits, for HashSecret. It uses lowercase
// base32 to avoid characters that look alike.
func GeneratePassword() string {
	return strings.ToLower(base32.StdEncoding.EncodeToString(newSalt(15)))
}

func newSalt(size int) []byte {
	salt := make([]byte, size)
	rand.Read(salt)
	return salt
}

func sumOnce(h hash.Hash, first, second []byte) []byte {
	h.Write(first)
	h.Write(second)
	return h.Sum(nil)
}

var (
	errNotHashed  = errors.New("the password is not hashed: a hash must begin with $6$, $7$, $argon2id$, $scram-sha-256$, $2b$ (bcrypt) or PBKDF2$")
	errHashFormat = errors.New("the format of the password hash is not supported; use one that docs/security/authentication.md lists")
	errDamaged    = errors.New("the password hash is truncated or corrupt")
)

// parsedHash holds the fields of a PasswordHash.
type parsedHash struct {
	salt, sum []byte
	serverKey []byte // SCRAM only, where sum is the stored key; otherwise nil
	rounds    int    // PBKDF2 iterations, also used by SCRAM
	memory    uint32 // Argon2id memory cost, in KiB
	passes    uint32
	lanes     uint8

	scryptCost, blockSize int // scrypt only, which also uses lanes

	digest    func() hash.Hash
	saltFirst bool // a single round hashes the salt before the password
}

// parse splits a hash into its fields. It returns an error if the hash is malformed or too
// expensive to verify.
func (h PasswordHash) parse() (p parsedHash, err error) {
	kind, rest, _ := strings.Cut(strings.TrimPrefix(string(h), "$"), "$")
	fields := strings.Split(rest, "$")
	code := base64.StdEncoding
	p.digest = sha512.New
	switch {
	case h.isBcrypt():
		if cost, err := bcrypt.Cost([]byte(h)); err != nil || len(h) != bcryptLength {
			return p, errDamaged
		} else if cost > maxBcryptCost {
			return p, fmt.Errorf("the bcrypt cost %d is out of range: the maximum is %d", cost, maxBcryptCost)
		}
		return p, nil
	case strings.HasPrefix(kind, "pbkdf2-"):
		return parseNamedDigest(false, append([]string{kind[len("pbkdf2-"):]}, fields...))
	case kind == "PBKDF2" || kind == "salted":
		return parseNamedDigest(kind == "salted", fields)
	case !strings.ContainsAny(string(h), "${"):
		return p, errNotHashed
	case h[0] != '$', kind == "6" && len(fields[len(fields)-1]) == cryptSumLength:
		return p, errHashFormat
	case kind == "scrypt" && len(fields) == 3:
		return parseScrypt(fields)
	case kind == "6" && len(fields) == 2:
	case kind == "7" && len(fields) == 3, kind == "scram-sha-256" && len(fields) == 4:
		p.rounds, err = strconv.Atoi(fields[0])
		if err != nil || p.rounds < 1 || p.rounds > maxRounds {
			return p, fmt.Errorf("invalid PBKDF2 iteration count %q: must be between 1 and %d", fields[0], maxRounds)
		}
	case kind == "argon2id" && len(fields) == 4:
		code = base64.RawStdEncoding
		if err = p.parseArgonParams(fields[0], fields[1]); err != nil {
			return p, err
		}
	case kind == "6" || kind == "7" || kind == "argon2id" || kind == "scram-sha-256":
		return p, fmt.Errorf("malformed $%s$ hash: wrong number of fields", kind)
	default:
		return p, errHashFormat
	}
	size := sha512.Size
	if kind == "scram-sha-256" {
		size = sha256.Size
		p.serverKey, err = code.DecodeString(fields[2])
		if err != nil || len(p.serverKey) != size {
			return p, errDamaged
		}
		fields = []string{fields[1], fields[3]}
	}
	p.salt, err = code.DecodeString(fields[len(fields)-2])
	if err == nil {
		p.sum, err = code.DecodeString(fields[len(fields)-1])
	}
	if err != nil || len(p.salt) == 0 || len(p.sum) < 16 || kind != "argon2id" && len(p.sum) != size {
		return p, errDamaged
	}
	return p, nil
}

// cryptSumLength tells the SHA-512 hashes of crypt(3) from Mosquitto's, which also begin with $6$.
const cryptSumLength = 86

// parseScrypt parses the fields PARAMETERS, SALT and SUM.
func parseScrypt(fields []string) (p parsedHash, err error) {
	var logCost, blockSize uint8
	_, err = fmt.Sscanf(fields[0], "ln=%d,r=%d,p=%d", &logCost, &blockSize, &p.lanes)
	blocks := int(blockSize) * int(p.lanes)
	if err != nil || logCost == 0 || blocks == 0 || blocks > maxScryptWork>>logCost {
		return p, fmt.Errorf("invalid scrypt parameters %q: N must be a power of two, and N*r*p at most %d", fields[0], maxScryptWork)
	}
	p.scryptCost, p.blockSize = 1<<logCost, int(blockSize)
	err = p.decodeSaltAndSum(fields[1], fields[2])
	return p, err
}

// decodeSaltAndSum accepts base64 with or without padding, and with passlib's . in place of +.
func (p *parsedHash) decodeSaltAndSum(salt, sum string) (err error) {
	decode := func(text string) ([]byte, error) {
		return base64.RawStdEncoding.DecodeString(strings.ReplaceAll(strings.TrimRight(text, "="), ".", "+"))
	}
	p.salt, err = decode(salt)
	if err == nil {
		p.sum, err = decode(sum)
	}
	if err != nil || len(p.sum) < 16 || len(p.sum) > 256 {
		return errDamaged
	}
	return nil
}

var digests = map[string]func() hash.Hash{"sha1": sha1.New, "sha224": sha256.New224, "sha256": sha256.New, "sha384": sha512.New384, "sha512": sha512.New}

// parseNamedDigest parses the fields DIGEST, ROUNDS, SALT and SUM. If once is true, the second
// field is the position of the salt.
func parseNamedDigest(once bool, fields []string) (p parsedHash, err error) {
	if len(fields) != 4 {
		return p, errDamaged
	}
	if digests[fields[0]] == nil {
		return p, errHashFormat
	}
	p.digest, p.saltFirst = digests[fields[0]], fields[1] == "prefix"
	if !once {
		rounds, _, _ := strings.Cut(strings.TrimPrefix(fields[1], "i="), ",l=")
		p.rounds, err = strconv.Atoi(rounds)
		if err != nil || p.rounds < 1 || p.rounds > maxRounds {
			return p, fmt.Errorf("invalid PBKDF2 iteration count %q: must be between 1 and %d", rounds, maxRounds)
		}
	}
	err = p.decodeSaltAndSum(fields[2], fields[3])
	if err != nil || once && len(p.sum) != p.digest().Size() {
		return p, errDamaged
	}
	return p, nil
}

// The layout of a bcrypt hash: version and cost, salt, sum.
const bcryptSaltAt, bcryptSumAt, bcryptLength = 7, 29, 60

func (h PasswordHash) isBcrypt() bool {
	return len(h) > 4 && (h[:4] == "$2a$" || h[:4] == "$2b$" || h[:4] == "$2y$")
}

// parseArgonParams parses and validates the version and cost fields of an Argon2id hash.
func (p *parsedHash) parseArgonParams(version, text string) error {
	var m, t, n uint32
	if _, err := fmt.Sscanf(text, "m=%d,t=%d,p=%d", &m, &t, &n); err != nil || version != "v=19" {
		return fmt.Errorf("invalid Argon2id parameters %s$%s: expected v=19$m=KIB,t=PASSES,p=LANES", version, text)
	}
	if m < 8*n || m > maxArgonMemory || t < 1 || t > maxArgonPasses || n < 1 || n > 64 {
		return fmt.Errorf("Argon2id parameters %s are out of range: the maximums are m=%d, t=%d and p=64", text, maxArgonMemory, maxArgonPasses)
	}
	p.memory, p.passes, p.lanes = m, t, uint8(n)
	return nil
}

// Check returns an error if the hash is malformed or too expensive to verify.
func (h PasswordHash) Check() error {
	_, err := h.parse()
	return err
}

// splitSalt splits a hash around its salt. The salt precedes the sum or, for SCRAM, the two keys.
func (h PasswordHash) splitSalt() (before, salt, after string) {
	text := string(h)
	if h.isBcrypt() {
		return text[:bcryptSaltAt], text[bcryptSaltAt:bcryptSumAt], text[bcryptSumAt:]
	}
	end := strings.LastIndexByte(text, '$')
	if strings.HasPrefix(text, "$scram-") {
		end = strings.LastIndexByte(text[:end], '$')
	}
	at := strings.LastIndexByte(text[:end], '$') + 1
	return text[:at], text[at:end], text[end:]
}

// Cost returns the prefix of the hash that determines how expensive Verify is: the algorithm and
// its parameters.
func (h PasswordHash) Cost() string {
	before, _, _ := h.splitSalt()
	return before
}

// WithSalt returns a copy of the hash with a different salt. The new salt is truncated to the
// length of the old one.
func (h PasswordHash) WithSalt(salt []byte) PasswordHash {
	before, old, after := h.splitSalt()
	if h.isBcrypt() {
		return PasswordHash(before + hex.EncodeToString(salt)[:len(old)] + after)
	}
	// Some hash formats pad their base64 and others do not. Encode a multiple of 3 bytes, for which
	// both encodings are identical.
	text := base64.RawStdEncoding.EncodeToString(salt[:len(salt)/3*3])
	return PasswordHash(before + text[:min(len(text), len(old)+3)/4*4] + after)
}

// IsFast reports whether Verify takes only microseconds.
func (h PasswordHash) IsFast() bool {
	return strings.HasPrefix(string(h), "$6$") || strings.HasPrefix(string(h), "$salted$")
}

// IsExpensive reports whether Verify takes more than about a second or 128 MiB. The defaults of
// common frameworks cost less.
func (h PasswordHash) IsExpensive() bool {
	if h.isBcrypt() {
		cost, _ := bcrypt.Cost([]byte(h)) // Check reports a malformed hash
		return cost > 13
	}
	p, _ := h.parse()
	isCostlyArgon := p.memory > 128<<10 || p.memory*p.passes > 512<<10
	return isCostlyArgon || p.rounds > 2_000_000 || p.scryptCost*p.blockSize*int(p.lanes) > 1<<20
}

// Verify reports whether password matches the hash. Except for one round, it takes milliseconds of
// CPU time. Argon2id and scrypt also allocate the amount of memory that the hash specifies.
func (h PasswordHash) Verify(password []byte) bool {
	p, err := h.parse()
	if err != nil {
		return false
	}
	var sum []byte
	switch {
	case h.isBcrypt():
		return bcrypt.CompareHashAndPassword([]byte(h), password) == nil
	case p.memory > 0:
		sum = argon2.IDKey(password, p.salt, p.passes, p.memory, p.lanes, uint32(len(p.sum)))
	case p.scryptCost > 0:
		sum, err = scrypt.Key(password, p.salt, p.scryptCost, p.blockSize, int(p.lanes), len(p.sum))
		if err != nil {
			return false
		}
	case p.serverKey != nil:
		c, err := scramKeys(password, p.salt, p.rounds)
		if err != nil {
			return false
		}
		sum = c.StoredKey
	case p.rounds > 0:
		if sum, err = pbkdf2.Key(p.digest, string(password), p.salt, p.rounds, len(p.sum)); err != nil {
			return false
		}
	case p.saltFirst:
		sum = sumOnce(p.digest(), p.salt, password)
	default:
		sum = sumOnce(p.digest(), password, p.salt)
	}
	return subtle.ConstantTimeCompare(sum, p.sum) == 1
}
