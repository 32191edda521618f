"""The installer in the folders of ``gorillad init``, which ``install.sh`` runs as installer.zip.

It imports only the standard library, because it runs before Gorilla is installed. It installs
earlier releases too, and talks to their nodes.
"""
