// Package users reads and edits password files, and creates and verifies password hashes.
package users
