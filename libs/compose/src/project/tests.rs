//! The rules of the file format, each as Compose 5.5.1 applies it.
