"""The notifier behind ``gorilla job notify``; the design notes of ``gorilla`` map its files."""
