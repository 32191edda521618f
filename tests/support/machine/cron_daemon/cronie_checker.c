/* Stands in for cronie's "crontab -T". Like that program, it must seek in its input.
   It refuses each line that begins with the text REFUSED. */
#include <stdio.h>
#include <string.h>

int main(int count, char **words) {
    char line[4096];
    if (count != 3 || strcmp(words[1], "-T") != 0) {
        fputs(" -T <file>  test a crontab file syntax\n", stderr);
        return 1;
    }
    FILE *file = strcmp(words[2], "-") == 0 ? stdin : fopen(words[2], "r");
    int can_seek = fseek(file, 0, SEEK_SET) == 0;
    for (int number = 1; fgets(line, sizeof line, file); number++) {
        if (can_seek && strncmp(line, REFUSED, strlen(REFUSED)) != 0) continue;
        fprintf(stderr, "\"%s\":%d: %s\n", words[2], number, can_seek ? "bad minute" : "premature EOF");
        fputs("Invalid crontab file. Syntax issues were found.\n", stderr);
        return 1;
    }
    fputs("No syntax issues were found in the crontab file.\n", stderr);
    return 0;
}
