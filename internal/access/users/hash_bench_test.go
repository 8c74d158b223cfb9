package users

import (
	"crypto/pbkdf2"
	"crypto/sha512"
	"encoding/base64"
	"fmt"
	"testing"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/crypto/scrypt"
)

// BenchmarkVerify provides the login times in docs/operations/sizing.md.
func BenchmarkVerify(b *testing.B) {
	password, salt := []byte("password"), newSalt(12)
	encode := base64.StdEncoding.EncodeToString
	withPBKDF2 := func(rounds int) PasswordHash {
		sum, _ := pbkdf2.Key(sha512.New, string(password), salt, rounds, sha512.Size)
		return PasswordHash(fmt.Sprintf("$7$%d$%s$%s", rounds, encode(salt), encode(sum)))
	}
	withBcrypt, _ := bcrypt.GenerateFromPassword(password, 10)
	withSCRAM, _ := HashSCRAM(password)
	withScrypt, _ := scrypt.Key(password, salt, 1<<14, 8, 1, 32)
	raw := base64.RawStdEncoding.EncodeToString
	for name, hash := range map[string]PasswordHash{
		"generated": HashSecret(password), "argon2id": HashPassword(password), "bcrypt-10": PasswordHash(withBcrypt),
		"pbkdf2-101": withPBKDF2(101), "pbkdf2-100000": withPBKDF2(100_000), "scram": withSCRAM,
		"scrypt-14": PasswordHash("$scrypt$ln=14,r=8,p=1$" + raw(salt) + "$" + raw(withScrypt)),
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if !hash.Verify(password) {
					b.Fatal("the password does not match")
				}
			}
		})
	}
}
