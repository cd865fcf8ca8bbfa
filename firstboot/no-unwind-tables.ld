/* See build.rs. The C start-up code refers to its own part of the section, so that stays. */
SECTIONS {
  /DISCARD/ : { *(EXCLUDE_FILE(*crtbegin*.o *crtend*.o) .eh_frame) }
} INSERT AFTER .text;
