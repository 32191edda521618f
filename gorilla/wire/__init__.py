"""The published contract: bodies of requests and answers, problem codes, and rules of fields."""

from gorilla import keep_old_names

keep_old_names(__name__)
